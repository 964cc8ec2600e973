package boot

import (
	"context"
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strings"
)

// systemd waits 90 s for the device of a mount. Then the boot goes on without the mount and without every unit that
// requires it, and nothing starts them when the device comes. To wait for ever instead would keep the boot from ending.
// So startWaiting finds these units: the boot wanted them, they have never run, and they need a device that is there now.

// unit is what systemd says of a unit that is not active.
type unit struct {
	// needs has the units that it requires or is bound to, and wantedBy those that pull it in.
	needs, wantedBy []string
	// untried says that no job has started it since the boot, and that none is about to.
	untried bool
}

// startWaiting starts the units that the boot has skipped because a device was missing. It returns their names, and the
// set of active units. It does not wait for them.
func startWaiting(ctx context.Context) (names []string, active map[string]bool, err error) {
	list, err := systemctl(ctx, "list-units", "--all", "--full", "--plain", "--no-legend", "--no-pager")
	active, inactive := parseList(list)
	if err != nil || len(inactive) == 0 {
		return nil, active, err
	}
	shown, err := systemctl(ctx, append([]string{"show", "--property=Id,Job,Requires,BindsTo,WantedBy,RequiredBy,ConditionTimestampMonotonic,InactiveExitTimestampMonotonic", "--"}, inactive...)...)
	names = waiting(active, parseUnits(shown))
	if err == nil && len(names) > 0 {
		_, err = systemctl(ctx, append([]string{"start", "--no-block", "--"}, names...)...)
	}
	return names, active, err
}

// waiting returns the units to start. These pull in the others.
func waiting(active map[string]bool, inactive map[string]unit) (names []string) {
	held := map[string]bool{}
	isCause := func(name string) bool { return held[name] || active[name] && strings.HasSuffix(name, ".device") }
	for more := true; more; {
		more = false
		for name, u := range inactive {
			if !held[name] && u.untried && slices.ContainsFunc(u.needs, isCause) {
				held[name], more = true, true
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(held)) {
		if slices.ContainsFunc(inactive[name].wantedBy, func(by string) bool { return active[by] }) {
			names = append(names, name)
		}
	}
	return names
}

// parseList reads the lines of list-units. A unit that has failed by itself is in neither result.
func parseList(text string) (active map[string]bool, inactive []string) {
	active = map[string]bool{}
	for line := range strings.Lines(text) {
		if f := strings.Fields(line); len(f) > 2 && f[2] == "active" {
			active[f[0]] = true
		} else if len(f) > 2 && f[1] == "loaded" && f[2] == "inactive" {
			inactive = append(inactive, f[0])
		}
	}
	return active, inactive
}

// parseUnits reads the paragraphs of `systemctl show`.
func parseUnits(text string) map[string]unit {
	units := map[string]unit{}
	for paragraph := range strings.SplitSeq(text, "\n\n") {
		values := map[string]string{}
		for line := range strings.Lines(paragraph) {
			key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
			values[key] = value
		}
		// In a list, a name with a backslash is quoted as for a shell.
		list := func(a, b string) []string {
			return strings.Fields(strings.NewReplacer(`\\`, `\`, `"`, "").Replace(values[a] + " " + values[b]))
		}
		units[values["Id"]] = unit{
			needs: list("Requires", "BindsTo"), wantedBy: list("WantedBy", "RequiredBy"),
			untried: values["Job"] == "" && values["ConditionTimestampMonotonic"] == "0" && values["InactiveExitTimestampMonotonic"] == "0",
		}
	}
	return units
}

func systemctl(ctx context.Context, args ...string) (string, error) {
	var said strings.Builder
	cmd := exec.CommandContext(ctx, "systemctl", args...)
	cmd.Stderr = &said
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("systemctl %s: %w: %s", args[0], err, strings.TrimSpace(said.String()))
	}
	return string(out), err
}
