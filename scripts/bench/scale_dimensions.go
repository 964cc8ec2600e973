package main

import (
	"fmt"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// Bounds of the ratio between the costs at 10 N and at N.
const (
	// flat is for an operation that has no more to do. It leaves room for noise.
	flat = 2
	// linear is for one that has ten times as much to do.
	linear = 12
)

// dimension is one way in which an installation grows.
type dimension struct {
	title string
	n     int
	// grow takes a site from one size to the next.
	grow func(s *site, from, to int)
	// operations run in this order, so many rounds at each size.
	operations []operation
	rounds     int
}

type operation struct {
	title string
	bound float64
	// command has NAME for a name that is new in each round.
	command string
	// before, if set, prepares for the command, and is not measured.
	before func(s *site, name string, n int)
}

const (
	gib = 1 << 30
	iqn = "iqn.2026-01.io.curve:"
)

func dimensions(times int) []dimension {
	return []dimension{volumes(100 * times), targets(100 * times), snapshots(24), size(120 * times), backups(20 * times), place(20 * times)}
}

func writeBlock(s *site, name string, _ int) { s.write(name, 0, 1, 0) }

func smallVolume(s *site, name string, _ int) {
	s.create(name, gib)
	writeBlock(s, name, 0)
}

func volumes(n int) dimension {
	grow := func(s *site, from, to int) {
		s.each(from, to, func(i int) {
			name := fmt.Sprint("v", i)
			s.create(name, gib)
			s.checked(s.control.RemoveVolume(s.ctx, name, false))
			s.create(name, gib)
			s.checked(s.control.Backups().SetSchedule(s.ctx, &controlpb.ScheduleRequest{Volume: name, EveryNs: int64(1000 * time.Hour), KeepLast: 2}))
		})
		for strings.Count(s.run("volume snapshot list -o json"), "@auto-") < to && waits.Sleep(s.ctx, time.Second) {
		}
	}
	return dimension{"Volumes, each with a schedule, a snapshot and a predecessor in the recycle bin", n, grow, []operation{
		{"create", flat, "volume create NAME --size 1G", nil},
		{"snapshot create", flat, "volume snapshot create NAME@s", writeBlock},
		{"du", flat, "volume du NAME", writeBlock},
		{"diff", flat, "volume snapshot diff NAME@s", nil},
		{"rollback", flat, "volume snapshot rollback NAME@s --discard", nil},
		{"clone", flat, "volume clone NAME@s NAME-clone", nil},
		{"flatten", flat, "volume flatten NAME-clone", nil},
		{"backup create", flat, "backup create NAME@s --to ./NAME", nil},
		{"backup restore", flat, "backup restore ./NAME NAME/latest NAME-restored", nil},
		{"backup rm", flat, "backup rm ./NAME NAME/latest", nil},
		{"snapshot rm", flat, "volume snapshot rm NAME@s", nil},
		{"schedule set, with its first turn", flat, "volume schedule set NAME --every 1000h --keep-last 2", nil},
		{"schedule rm", flat, "volume schedule rm NAME", nil},
		{"copy", flat, "volume copy NAME NAME-copy", nil},
		{"import", flat, "volume import NAME.raw NAME-imported --format raw", func(s *site, name string, _ int) { s.run("volume export %s %[1]s.raw", name) }},
		{"rename", flat, "volume rename NAME-clone NAME-renamed", nil},
		{"rm", flat, "volume rm NAME", nil},
		{"recover by name", flat, "volume recover NAME", nil},
		{"rm --purge", flat, "volume rm --purge NAME", nil},
		{"health", flat, "health", nil},
		{"list", linear, "volume list -o json", nil},
		{"snapshot list of all", linear, "volume snapshot list -o json", nil},
		{"schedule list of all", linear, "volume schedule list -o json", nil},
	}, 5}
}

func targets(n int) dimension {
	grow := func(s *site, from, to int) {
		s.each(from, to, func(i int) {
			name := fmt.Sprint("v", i)
			s.create(name, gib)
			s.checked(s.control.CreateTarget(s.ctx, &controlpb.CreateTargetRequest{Name: iqn + name}))
			s.checked(s.control.AddUnit(s.ctx, &controlpb.AddUnitRequest{Target: iqn + name, Volume: name}))
			s.checked(s.control.AllowClient(s.ctx, &controlpb.Permission{Client: name, Volume: name}))
		})
	}
	return dimension{"Targets, each with a volume and an NBD access rule", n, grow, []operation{
		{"target create", flat, "target create " + iqn + "NAME", smallVolume},
		{"lun add", flat, "lun add " + iqn + "NAME NAME", nil},
		{"acl add", flat, "acl add " + iqn + "NAME any", nil},
		{"lun list of one target", flat, "lun list " + iqn + "NAME", nil},
		{"target rm", flat, "target rm " + iqn + "NAME", nil},
		{"volume allow, which prints all rules", linear, "volume allow NAME --client NAME -o json", nil},
		{"volume rm", flat, "volume rm NAME", nil},
		{"target list", linear, "target list -o json", nil},
		{"status", linear, "status", nil},
	}, 5}
}

func snapshots(n int) dimension {
	grow := func(s *site, from, to int) {
		if from == 0 {
			s.create("v", gib)
		}
		for i := from; i < to && s.check(nil); i++ {
			s.write("v", i, i+1, 4096)
			s.checked(s.control.CreateSnapshots(s.ctx, []string{fmt.Sprint("v@s", i)}))
		}
	}
	return dimension{"Snapshots of one volume", n, grow, []operation{
		{"snapshot create", linear, "volume snapshot create v@NAME", func(s *site, _ string, _ int) { writeBlock(s, "v", 0) }},
		{"snapshot list", linear, "volume snapshot list v", nil},
		{"du", linear, "volume du v", nil},
		{"diff with the oldest", linear, "volume snapshot diff v@s0", nil},
		{"snapshot rm", linear, "volume snapshot rm v@NAME", nil},
		{"snapshot create of another volume", flat, "volume snapshot create NAME@s", smallVolume},
		{"snapshot rm of another volume", flat, "volume snapshot rm NAME@s", nil},
	}, 5}
}

func size(n int) dimension {
	thin := func(s *site, name string, n int) {
		s.create(name, int64(n)*gib)
		s.write(name, 0, n, gib)
	}
	return dimension{"Size in GiB, with one block in each", n, func(*site, int, int) {}, []operation{
		{"snapshot create", linear, "volume snapshot create NAME@s", thin},
		{"du", linear, "volume du NAME", writeBlock},
		{"diff", linear, "volume snapshot diff NAME@s", nil},
		{"export", linear, "volume export NAME@s NAME.raw", nil},
		{"first backup", linear, "backup create NAME --to ./NAME", nil},
		{"unchanged backup", linear, "backup create NAME --to ./NAME", nil},
		{"rollback", linear, "volume snapshot rollback NAME@s --discard", nil},
		{"clone", flat, "volume clone NAME@s NAME-clone", nil},
		{"flatten", linear, "volume flatten NAME-clone", nil},
		{"snapshot create of another volume", flat, "volume snapshot create NAME-small@s", func(s *site, name string, _ int) { smallVolume(s, name+"-small", 0) }},
		{"rm --purge of another volume", flat, "volume rm --purge NAME-small", nil},
		{"rm --purge", linear, "volume rm --purge NAME", func(s *site, name string, _ int) { s.run("volume rm --purge %s-clone", name) }},
	}, 3}
}

func backups(n int) dimension {
	grow := func(s *site, from, to int) {
		if from == 0 {
			s.create("v", 100*gib)
		}
		for i := from; i < to; i++ {
			s.write("v", i, i+1, 128<<10)
			s.run("backup create v --to ./place")
		}
	}
	return dimension{"Backups of one volume, each with a further block", n, grow, []operation{
		{"backup create", linear, "backup create v --to ./place", func(s *site, _ string, _ int) { writeBlock(s, "v", 0) }},
		{"backup list", linear, "backup list ./place -o json", nil},
		{"backup verify", linear, "backup verify ./place", nil},
		{"backup rm", linear, "backup rm ./place v/latest", nil},
		{"backup prune", linear, "backup prune ./place", nil},
	}, 5}
}

func place(n int) dimension {
	grow := func(s *site, from, to int) {
		s.each(from, to, func(i int) {
			smallVolume(s, fmt.Sprint("v", i), 0)
			s.run("backup create v%d --to ./place", i)
		})
	}
	return dimension{"Volumes with a backup in one directory", n, grow, []operation{
		{"first backup", flat, "backup create NAME --to ./place", smallVolume},
		{"backup list of one volume", flat, "backup list ./place NAME", nil},
		{"backup rm", flat, "backup rm ./place NAME/latest", nil},
		{"backup list of all", linear, "backup list ./place -o json", nil},
		{"backup verify", linear, "backup verify ./place", nil},
		{"backup prune", linear, "backup prune ./place", nil},
		{"task list", linear, "task list -o json", nil},
	}, 5}
}
