package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// The set "bulk" times the jobs that copy a whole volume, on one machine beside qemu-img, and on the cluster of the set
// "near". The volume "bench" is full. The volume "thin" is an empty ext4 of 1 TiB. Each job begins with empty caches, and its
// time includes the writeback.

// bulkJob has shell commands. $V is the volume, and $IN.raw and $IN.qcow2 are its images. The directory $OUT is empty.
type bulkJob struct {
	name string
	// ours creates the volume "out" or a file in $OUT. Its commands follow the program's name.
	ours bulkCommands
	// qemu creates a file in $OUT. Its commands follow "qemu-img".
	qemu bulkCommands
}

// bulkCommands are run in order, and the last one is timed.
type bulkCommands []string

var bulkJobs = []bulkJob{
	{"import raw", bulkCommands{"volume import $IN.raw out --format raw"}, convert("raw", "qcow2")},
	{"import qcow2", bulkCommands{"volume import $IN.qcow2 out"}, convert("qcow2", "qcow2")},
	{"export raw", bulkCommands{"volume export $V $OUT/out.raw"}, convert("qcow2", "raw")},
	{"export qcow2", bulkCommands{"volume export $V $OUT/out.qcow2"}, convert("qcow2", "qcow2")},
	{"copy", bulkCommands{"volume copy $V out"}, convert("qcow2", "qcow2")},
	{"backup", bulkCommands{"backup create $V --to $OUT/backups"}, nil},
	{"restore", bulkCommands{"backup create $V --to $OUT/backups", "backup restore $OUT/backups $V/latest out"}, nil},
	{"flatten", bulkCommands{"volume clone $V@base out", "volume flatten out"},
		bulkCommands{"create -f qcow2 -F qcow2 -b $IN.qcow2 $OUT/out", "rebase -t writeback -b '' $OUT/out"}},
	{"move", bulkCommands{"volume copy $V out", "volume move out --pool second"}, nil}, // The copy has the snapshot too.
}

func convert(from, to string) bulkCommands {
	return bulkCommands{fmt.Sprintf("convert -t writeback -f %s -O %s $IN.%[1]s $OUT/out", from, to)}
}

func runBulk(c config) error {
	filter, err := regexp.Compile(c.workload)
	if err != nil {
		return fmt.Errorf("-workload: %w", err)
	}
	for _, store := range []string{"file", "machines"} {
		var rows []bulkRow
		for _, volume := range []string{"bench", "thin"} {
			for _, job := range bulkJobs {
				row := bulkRow{job, volume, store == "machines"}
				if filter.MatchString(row.String()) && (row.cluster || job.name != "move") {
					rows = append(rows, row)
				}
			}
		}
		if len(rows) == 0 {
			continue
		}
		if store == "machines" { // Ceph takes no part.
			c.server = "curve-nbd"
		}
		if err := withSubjects(c, store, func(subjects []*subject) { compareBulk(subjects, rows) }); err != nil {
			return err
		}
	}
	return nil
}

// bulkRow is a line of the table.
type bulkRow struct {
	bulkJob
	volume  string
	cluster bool
}

func (r bulkRow) String() string {
	store := map[bool]string{false: "one machine", true: "cluster"}[r.cluster]
	return fmt.Sprintf("%s, %s: %s", store, strings.Replace(r.volume, "bench", "full", 1), r.name)
}

func compareBulk(all []*subject, rows []bulkRow) {
	var names []string
	for _, s := range all {
		names = append(names, s.name)
	}
	fmt.Printf("\n| %s | seconds | our time as a multiple of theirs |\n|---|---|---|\n", strings.Join(names, " / "))
	for _, row := range rows {
		subjects := slices.DeleteFunc(slices.Clone(all), func(s *subject) bool { return s.isQcow2() && row.qemu == nil })
		all[0].makeImages(row.volume)
		runs := make([][]result, len(subjects))
		for turn := range all[0].rounds * len(subjects) {
			i := (turn + turn/len(subjects)) % len(subjects) // Another one goes first in each round.
			runs[i] = append(runs[i], subjects[i].timeJob(row))
		}
		if !all[0].ok(nil) {
			return
		}
		seconds := func(r result) float64 { return 1 / r.IOPS }
		var times, ratios []string
		for i := range subjects {
			times = append(times, fmt.Sprintf("%.2f", median(runs[i], seconds)))
			if i > 0 {
				ratios = append(ratios, ratioOf(runs[0], runs[i], seconds).String())
			}
		}
		fmt.Printf("| %v | %s | %s |\n", row, strings.Join(times, " / "), strings.Join(ratios, " / "))
	}
}

func (s *subject) isQcow2() bool {
	_, is := s.system.(qcow2)
	return is
}

// makeImages writes the files that all subjects import.
func (s *subject) makeImages(volume string) {
	s.once("images of "+volume, func() {
		in := filepath.Join(s.dir, volume+"-image")
		if volume == "thin" {
			s.output("mkfs.ext4", "-q", in+".raw", "1T")
		} else {
			uri, end := s.overNBD(volume)
			defer end()
			s.output("qemu-img", "convert", "-f", "raw", uri, in+".raw")
		}
		s.output("qemu-img", "convert", "-f", "raw", "-O", "qcow2", in+".raw", in+".qcow2")
	})
}

// timeJob runs a job as a single request, and removes what the job has made.
func (s *subject) timeJob(row bulkRow) result {
	in, out := filepath.Join(s.dir, row.volume+"-image"), filepath.Join(s.dir, "out")
	s.ok(os.Mkdir(out, 0o700))
	defer os.RemoveAll(out)
	program, commands := "qemu-img", row.qemu
	if !s.isQcow2() {
		program, commands = s.bin, row.ours
		s.prepareBulk(row, in)
		defer s.removeOut()
	}
	run := func(command string) time.Duration {
		_, seconds := s.output("env", "V="+row.volume, "IN="+in, "OUT="+out, "sh", "-c", `"$0" `+command, program)
		return time.Duration(seconds * float64(time.Second))
	}
	last := len(commands) - 1
	for _, command := range commands[:last] {
		run(command)
	}
	s.settle()
	s.emptyCaches()
	t := tally{requests: 1}
	s.count(&t, func() { t.took = run(commands[last]) })
	return t.result()
}

func (s *subject) prepareBulk(row bulkRow, image string) {
	s.once("volume "+row.volume, func() {
		if row.volume == "thin" {
			s.output(s.bin, "volume", "import", image+".raw", "thin", "--format", "raw")
		}
		s.cut(row.volume, "base")
	})
	if row.name == "move" {
		s.once("second pool", func() {
			before := s.awaitCopysets(1)
			s.output(s.bin, "pool", "create", "second", "--mds", s.mds)
			s.addDisks("second")
			s.awaitCopysets(len(before) + 1)
		})
	}
}

// removeOut ignores errors, because not every job makes the volume or its snapshot. A volume that stays fails the next job.
func (s *subject) removeOut() {
	_ = s.command(s.bin, "volume", "snapshot", "rm", "out@base", "--yes")
	_ = s.command(s.bin, "volume", "rm", "out", "--purge", "--yes")
}
