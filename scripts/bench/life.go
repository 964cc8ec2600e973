package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"
)

// The sets "life", "life-cluster" and "life-delay" have the loads that a volume meets in its life: new and thin, flushed
// often, not cached, with snapshots, and as a clone. One machine runs beside qemu-nbd on qcow2, which is thin and has
// snapshots too, and a cluster beside Ceph RBD. Nothing is locked in memory. Each run begins with empty caches and an idle
// disk, and the time of a run that writes includes its writeback.

// lifeRow is a line of the table.
type lifeRow struct {
	name string
	// length is that of a run, unless -time is given.
	length time.Duration
	// prepare returns the volume for the next run.
	prepare func(*subject) string
	run     func(s *subject, volume string, length time.Duration) result
}

const (
	// headline is the length of the rows that README quotes. With it in all rows, five rounds would take over four hours.
	headline = time.Minute
	medium   = 10 * time.Second
	brief    = 4 * time.Second

	logWrites     = "--rw=write --bs=8k --fsync=1"
	flushedWrites = "--rw=randwrite --bs=4k --iodepth=32 --fsync=32"
	transactions  = "--rw=randrw --rwmixread=70 --bs=16k --iodepth=16 --fsync=16"
	largeWrites   = "--rw=write --bs=1M --iodepth=16"
)

// lifeRows come in the order of a volume's life, because the later ones leave snapshots behind.
func lifeRows(cluster bool) []lifeRow {
	full, cloneLimit := (*subject).full, ""
	flushed, streams, writes, database := headline, medium, medium, medium
	if cluster {
		flushed, streams, writes, database = brief, headline, 90*time.Second, headline
		cloneLimit = " --io_size=6m" // Ceph copies 4 MiB for each first write, and would run out of space.
	}
	rows := []lifeRow{
		{"128k reads, depth 1", brief, full, passes("--rw=read --bs=128k")},
		{"1M reads, depth 1", brief, full, passes("--rw=read --bs=1M")},
		{"1M reads, depth 16", streams, full, passes("--rw=read --bs=1M --iodepth=16")},
		{"4k random reads, depth 1", brief, full, passes("--rw=randread --bs=4k")},
		{"4k random reads, depth 32", brief, full, passes("--rw=randread --bs=4k --iodepth=32")},
		{"1M writes, depth 16", medium, full, passes(largeWrites)},
		{"4k random writes, depth 32", writes, full, passes("--rw=randwrite --bs=4k --iodepth=32")},
		{"8k log writes, each flushed", brief, full, passes(logWrites)},
		{"16k reads and writes 70/30, flush after 16", brief, full, passes(transactions)},
		{"4k random writes, flush after 32", flushed, full, passes(flushedWrites)},
		{"16k writes, depth 4, flush after 4", medium, full, passes("--rw=randwrite --bs=16k --iodepth=4 --fsync=4")},
		{"32k random writes, flush after 256", medium, full, passes("--rw=randwrite --bs=32k --iodepth=16 --fsync=256")},
	}
	if cluster {
		rows = append(rows, lifeRow{"rebuild of a lost disk, in MiB", 0, full, (*subject).rebuild})
	}
	return append(rows, []lifeRow{
		{"pgbench on ext4, in transactions", database, (*subject).database, (*subject).pgbench},
		{"clone: 16k reads and writes 70/30, flush after 16", brief, (*subject).newClone, onePass(transactions + cloneLimit)},
		{"snapshot: 8k log writes, each flushed", brief, (*subject).afterSnapshot, onePass(logWrites)},
		{"snapshot: 4k random writes, flush after 32", brief, (*subject).afterSnapshot, onePass(flushedWrites)},
		{"24 snapshots: 1M reads, depth 4", medium, (*subject).withHistory, passes("--rw=read --bs=1M --iodepth=4")},
		{"24 snapshots: 4k random reads, depth 32", brief, (*subject).withHistory, passes("--rw=randread --bs=4k --iodepth=32")},
		{"new, 100 GiB: 8k log writes, each flushed", brief, (*subject).thin, onePass(logWrites)},
		{"new, 100 GiB: 4k random writes, flush after 32", brief, (*subject).thin, onePass(flushedWrites)},
	}...)
}

// delayRows has the small requests only under Linux's default, because the large ones show what a congestion control costs.
func delayRows(algorithm string) []lifeRow {
	full := (*subject).full
	rows := []lifeRow{
		{algorithm + ": 1M writes, depth 16", medium, full, passes(largeWrites)},
		{algorithm + ": 1M reads, depth 16", brief, full, passes("--rw=read --bs=1M --iodepth=16")},
	}
	if algorithm != "cubic" {
		return rows
	}
	return append(rows,
		lifeRow{algorithm + ": 8k log writes, each flushed", brief, full, passes(logWrites)},
		lifeRow{algorithm + ": 4k random writes, depth 32", brief, full, passes("--rw=randwrite --bs=4k --iodepth=32")})
}

// runDelayed starts new clusters for each congestion control, because a connection keeps the one that it began with.
func runDelayed(c config) error {
	if !isolated() {
		return errors.New("the set life-delay needs root and ip, and cannot run with CURVEBS_MDS")
	}
	for _, algorithm := range []string{"bbr", "cubic"} {
		err := withDelay(oneWayDelay, algorithm, func() error {
			_, err := runLife(c, "cluster", delayRows(algorithm))
			return err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", algorithm, err)
		}
	}
	return nil
}

// runLife measures the rows that -workload selects, on a store of withSubjects, and prints each when it is complete.
func runLife(c config, store string, rows []lifeRow) (*results, error) {
	filter, err := regexp.Compile(c.workload)
	if err != nil {
		return nil, fmt.Errorf("-workload: %w", err)
	}
	table := newResults("life-"+store, nil)
	rows = slices.DeleteFunc(rows, func(r lifeRow) bool { return !filter.MatchString(r.name) })
	if len(rows) == 0 {
		return table, nil
	}
	err = withSubjects(c, store, func(subjects []*subject) {
		for _, s := range subjects {
			table.servers = append(table.servers, s.served)
		}
		table.printLifeHead(os.Stdout)
		for _, row := range rows {
			if c.given["time"] {
				row.length = c.runtime
			}
			for turn := range c.rounds * len(subjects) {
				s := subjects[(turn+turn/len(subjects))%len(subjects)] // Another one goes first in each round.
				volume := row.prepare(s)
				s.use(volume)
				s.settle()
				one := row.run(s, volume, row.length)
				if !s.ok(nil) {
					return
				}
				table.add(workload{name: row.name}, s.served, one)
			}
			table.printLifeRow(os.Stdout, row.name)
		}
	})
	if c.jsonFile != "" { // An error in a late row must not cost the results of an hour.
		err = errors.Join(err, table.save(c.jsonFile))
	}
	return table, err
}

func (r *results) printLifeHead(w io.Writer) {
	var names []string
	for _, s := range r.servers {
		names = append(names, s.name)
	}
	fmt.Fprintf(w, "\n| %s | ratio | per second | p99 in ms | servers' CPU in µs | disk bytes for each byte | disk flushes for each request |\n|%s\n",
		strings.Join(names, " / "), strings.Repeat("---|", 7))
}

func (r *results) printLifeRow(w io.Writer, name string) {
	runs := r.runs[name]
	var ratios []string
	for _, s := range r.servers[1:] {
		ratios = append(ratios, ratioOf(runs[r.servers[0].name], runs[s.name], iops).String())
	}
	each := func(format string, of func(result) float64) string {
		var medians []string
		for _, s := range r.servers {
			medians = append(medians, fmt.Sprintf(format, median(runs[s.name], of)))
		}
		return strings.Join(medians, " / ")
	}
	fmt.Fprintf(w, "| %s | %s | %s | %s | %s | %s | %s |\n", name, strings.Join(ratios, " / "), each("%.0f", iops), each("%.1f", p99), each("%.0f", cpu),
		each("%.1f", func(r result) float64 { return r.DiskBytes }), each("%.2f", func(r result) float64 { return r.DiskFlushes }))
}
