package main

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/vhost/vhosttest"
)

// The set "vhost-neighbours" measures what guests cost each other on one gateway: idle ones, and one that floods.

const (
	idleGuests, idleQueues = 100, 4
	// idleAfter lets the gateway collect the garbage of the setup.
	idleAfter, idleFor = 5 * time.Second, 30 * time.Second
	floodDepth         = 128
)

func runNeighbours(c config) error {
	servers, err := serversOf("vhost", c)
	if err != nil {
		return err
	}
	own, second := servers[0], servers[1]
	defer own.stop()
	if err := own.start(); err != nil {
		return err
	}
	if c.workload == "" {
		if err := measureIdle(c, own); err != nil {
			return err
		}
	}
	for _, s := range []*server{own, second} {
		if _, err := s.fio(workload{rw: "write", bs: "1M", depth: 8, numJobs: 1}, 0, c.sizeMiB); err != nil {
			return err
		}
	}
	if err := own.command(c.bin, "vhost", "add", second.export, "--socket", second.vhost); err != nil {
		return err
	}
	defer pinAll(cachedDirs(c, "vhost"), unix.Mlock)()
	fmt.Println("\n| the neighbour | p99 of 4k reads at depth 1 beside a guest | beside an NBD client |\n|---|---|---|")
	for _, w := range []workload{
		{"4k reads, 1 queue or connection", "randread", "4k", floodDepth, 1, ""}, {"4k reads, 4 of them", "randread", "4k", floodDepth, 4, ""},
		{"4k writes, 1", "randwrite", "4k", floodDepth, 1, ""}, {"4k writes, 4", "randwrite", "4k", floodDepth, 4, ""},
	} {
		if chosen, err := regexp.MatchString(c.workload, w.name); err != nil {
			return err
		} else if !chosen {
			continue
		}
		lasts := c.runtime + 2*time.Second
		floods := []func() error{
			func() error { // in a process of its own, like fio
				return exec.Command("/proc/self/exe", "flood", second.vhost, w.rw, strconv.Itoa(w.numJobs), strconv.Itoa(c.sizeMiB), lasts.String()).Run()
			},
			func() error { _, err := second.fio(w, lasts, c.sizeMiB); return err },
		}
		var runs [2][]result
		for turn := range 2 * c.rounds {
			r, err := measureBeside(floods[turn%2], own, c)
			runs[turn%2] = append(runs[turn%2], r)
			if err != nil {
				return err
			}
		}
		fmt.Printf("| %s | %.0f us | %.0f us |\n", w.name, 1000*median(runs[0], p99), 1000*median(runs[1], p99))
	}
	return nil
}

// flood is the neighbour's process. Its arguments are the socket, the kind of requests, queues, MiB and a duration.
func flood(args []string) error {
	queues, _ := strconv.Atoi(args[2])
	sizeMiB, _ := strconv.Atoi(args[3])
	lasts, _ := time.ParseDuration(args[4])
	_, err := runGuest(args[0], queues, vhosttest.Load{Write: args[1] == "randwrite", Size: 4 << 10, Span: sizeMiB << 20, Depth: floodDepth, For: lasts})
	return err
}

func measureBeside(flood func() error, s *server, c config) (result, error) {
	unix.Sync() // or the writeback of the last flood would count against this one
	flooded := make(chan error, 1)
	go func() { flooded <- flood() }()
	time.Sleep(time.Second)
	var latencies []time.Duration
	note := func(d time.Duration) { latencies = append(latencies, d) }
	_, err := runGuest(s.vhost, 1, vhosttest.Load{Size: 4 << 10, Span: c.sizeMiB << 20, Depth: 1, For: c.runtime, Latency: note})
	if err = cmp.Or(err, <-flooded); err != nil {
		return result{}, err
	}
	slices.Sort(latencies)
	return result{P99Millis: latencies[len(latencies)*99/100].Seconds() * 1000}, nil
}

// measureIdle connects guests to volumes of their own, each of which has read a block through each queue.
func measureIdle(c config, s *server) error {
	socket := func(i int) string { return fmt.Sprint(s.vhost, i) }
	for i := range idleGuests {
		name := fmt.Sprint("idle", i)
		if err := cmp.Or(s.command(c.bin, "volume", "create", name, "--size", "1G"), s.command(c.bin, "vhost", "add", name, "--socket", socket(i))); err != nil {
			return err
		}
	}
	gateway, err := procfs.NewProc(s.cmd.Process.Pid)
	if err != nil {
		return err
	}
	empty, err := gateway.Stat()
	for i := 0; i < idleGuests && err == nil; i++ {
		var g *vhosttest.Guest
		if g, err = vhosttest.NewGuest(vhosttest.Options{Queues: idleQueues}); err != nil {
			break
		}
		defer g.Close()
		err = g.Connect(socket(i))
		for j := 0; j < idleQueues && err == nil; j++ {
			_, err = g.Queues[j].Do(vhosttest.Request{Data: []vhosttest.Span{{Address: g.DataAt, Len: 4 << 10}}})
		}
	}
	if err != nil {
		return err
	}
	time.Sleep(idleAfter)
	before, beforeErr := gateway.Stat()
	time.Sleep(idleFor)
	after, afterErr := gateway.Stat()
	fmt.Fprintf(os.Stdout, "\n%d idle guests with %d queues each: %.2f %% of a core, and %.1f MiB more than without them\n", idleGuests, idleQueues,
		100*(after.CPUTime()-before.CPUTime())/idleFor.Seconds(), float64(after.ResidentMemory()-empty.ResidentMemory())/(1<<20))
	return cmp.Or(beforeErr, afterErr)
}
