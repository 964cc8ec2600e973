package main

import (
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// goldenTarget has every field set.
func goldenTarget() *controlpb.Target {
	return &controlpb.Target{
		Name: "iqn.2026-11.io.curve:vm1", Alias: "the database", CreatedAtNs: 1700000000e9,
		Units: []*controlpb.Unit{
			{Number: 0, Volume: "team/pg-data", VolumeId: 7, PhysicalBlockBytes: 4096},
			{Number: 300, Volume: "gone", VolumeId: 8, ReadOnly: true, Removable: true, PhysicalBlockBytes: 512},
		},
		Access: []*controlpb.Access{
			{Initiator: "iqn.1993-08.org.debian:01:host1", Units: []int32{0, 300}}, {Initiator: "any", AllUnits: true}, {Initiator: "eui.0123456789abcdef"},
		},
		Login: &controlpb.Login{Users: []string{"a", "b"}, Initiators: []string{"", "iqn.1993-08.org.debian:host1"}, MutualUser: "t"},
		Sessions: []*controlpb.Session{
			{
				Initiator: "eui.0123456789abcdef", Address: "10.0.0.9:40000", User: "a", SinceNs: 1700000001e9,
				Reads: 5, ReadBytes: 20480, Writes: 6, WriteBytes: 24576,
			},
			{Initiator: "iqn.1993-08.org.debian:01:host1", Address: "[fe80::1]:40001", SinceNs: 1700000002e9},
		},
	}
}

// goldenTargets are what the commands for iSCSI show, for TestOutputIsFrozen.
func goldenTargets() map[string]render.Result {
	full := api.TargetOf(goldenTarget())
	full.Units[0].SizeBytes = 10 << 30
	fresh := api.TargetOf(&controlpb.Target{Name: "eui.0123456789abcdef", CreatedAtNs: 1700000000e9})
	return map[string]render.Result{
		"target-info":   targetView(full),
		"target-fresh":  targetView(fresh),
		"target-list":   targetList{full, fresh},
		"target-none":   targetList{},
		"sessions":      sessionList(full.Sessions),
		"sessions-none": sessionList(fresh.Sessions),
		"lun-list":      unitList(full.Units),
		"acl-list":      accessList(full.Access),
		"acl-none":      accessList(fresh.Access),
		"chap-list":     loginView(api.LoginOf(full.Name, goldenTarget().Login)),
		"chap-none":     loginView(api.LoginOf("", &controlpb.Login{})),
	}
}
