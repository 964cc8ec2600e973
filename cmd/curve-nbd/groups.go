package main

import (
	"slices"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
)

// commandGroups has all commands, by the task that they serve.
func commandGroups() []cmdline.CommandGroup {
	group := func(title string, commands ...*cli.Command) cmdline.CommandGroup {
		return cmdline.CommandGroup{Title: title, Commands: commands}
	}
	return []cmdline.CommandGroup{
		group("BLOCK DEVICES", mapCommand(), unmapCommand(), listMappedCommand(), claimDeviceCommand(), changeDeviceCommand(), releaseDevicesCommand(), holdFrozenCommand()),
		group("GATEWAY AND VOLUMES", serveCommand(), stopCommand(), volumeCommand(), backupCommand(), keyCommand(), tenantCommand(), taskCommand()),
		group("ISCSI, NVME AND VIRTUAL MACHINES", targetCommand(), lunCommand(), aclCommand(), chapCommand(), vhostCommand()),
		group("MONITORING", statusCommand(), healthCommand(), topCommand(), iostatCommand(), dfCommand(), eventsCommand(), doctorCommand(), supportCommand()),
		group("CLUSTER", clusterCommand(), poolCommand(), gatewayCommand(), mdsCommand(), chunkserverCommand(), copysetCommand(), leaderCommand(), certCommand(), tokenCommand()),
		group("OTHER COMMANDS", csiCommand(), benchCommand(), cmdline.CompletionCommand(), cmdline.ManCommand(), versionCommand()),
	}
}

// ownFlagGroups are those of single commands, and sharedFlagGroups those of every command with more than manyFlags.
var (
	ownFlagGroups = map[string][]cmdline.FlagGroup{
		"map": {
			{Title: "AT BOOT", Names: "boot all retry until-done tab"},
			{Title: "WHEN NO GATEWAY RUNS", Names: "no-start timeout reattach-timeout"},
			{Title: "OLD KERNELS AND CURVE'S SCRIPTS", Names: "try- nebd-conf nbds_max max_part"},
		},
		"serve": {
			{Title: "WHERE THE VOLUMES ARE", Names: "data-dir mds mds-cache memory read-only recycle-keep max-lock owner take-over"},
			{Title: "CURVEBS", Names: "curve-"},
			{Title: "LISTENERS", Names: "nbd-listen iscsi- nvme- http-listen api-listen page-group control control-group"},
			{Title: "LIMITS AND TIMEOUTS", Names: "max- io-deadline handshake-timeout stall-timeout drain-timeout"},
		},
	}
	sharedFlagGroups = []cmdline.FlagGroup{
		{Title: "TLS", Names: "tls tls- nbd-tls nbd-tls- token join"},
		{Title: "LOGGING", Names: "log-"},
		{Title: "COMMON OPTIONS", Names: "control control-timeout config output"},
	}
)

const manyFlags = 12

// groupFlags divides the help of the commands that have many flags. parent has the words before them.
func groupFlags(parent string, commands []*cli.Command) {
	for _, c := range commands {
		groupFlags(parent+c.Name+" ", c.Subcommands)
		if len(c.Flags) > manyFlags && len(c.Subcommands) == 0 {
			cmdline.GroupFlags(c, slices.Concat(ownFlagGroups[parent+c.Name], sharedFlagGroups))
		}
	}
}
