package main

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"golang.org/x/exp/trace"
	"golang.org/x/sync/errgroup"
)

// The set "goroutines" shows what would limit a machine with many cores and fast disks. A goroutine can use one core, so the
// CPU time of the busiest one for each request gives a ceiling. A CPU profile has no ids of goroutines, but an execution
// trace that is taken at the same time has the profile's samples with them. The servers inherit GOMAXPROCS.

func runGoroutines(c config) error {
	c.profiles, c.server = true, "curve-nbd"
	if !c.given["time"] {
		c.runtime = 6 * time.Second
	}
	if !c.given["size"] {
		c.sizeMiB = 512 // The page cache stands for a fast disk.
	}
	return withSubjects(c, "cluster", func(subjects []*subject) {
		fmt.Println("\n| load | server | IOPS | busiest goroutine | its share of the CPU time | calculated ceiling of the volume, in IOPS |\n|---|---|---|---|---|---|")
		for _, load := range [][2]string{
			{"4k random reads, depth 128", "--rw=randread --bs=4k --iodepth=128"},
			{"1M random reads, depth 32", "--rw=randread --bs=1M --iodepth=32"},
			{"4k random writes, depth 128", "--rw=randwrite --bs=4k --iodepth=128"},
			{"1M random writes, depth 32", "--rw=randwrite --bs=1M --iodepth=32"},
		} {
			chosen, err := regexp.MatchString(c.workload, load[0])
			for _, s := range subjects {
				if s.ok(err) && chosen {
					s.printBusiest(load[0], load[1])
				}
			}
		}
	})
}

func (s *subject) printBusiest(name, job string) {
	servers := append([]process{{"gateway", s.cmd.Process.Pid}}, s.others...)
	type round struct {
		busiest
		iops float64
	}
	rounds := make([][]round, len(servers))
	for range s.rounds {
		s.job("bench", "--rw=read --bs=128k --iodepth=32")
		var began, ended time.Time
		file := func(p process) string { return filepath.Join(cmp.Or(s.profileDir, s.dir), name+s.label+" "+p.name) }
		h := s.under("bench", job, func() {
			began = time.Now()
			var all errgroup.Group
			for _, p := range servers {
				all.Go(func() error { return profiledProcess(p).save("profile", file(p)+".pprof", s.runtime) })
				all.Go(func() error { return profiledProcess(p).save("trace", file(p)+".trace", s.runtime) })
			}
			s.ok(all.Wait())
			ended = time.Now()
		})
		iops, _ := h.between(began, ended)
		for i, p := range servers {
			recorded, err := os.ReadFile(file(p) + ".trace")
			b, parseErr := busiestIn(bytes.NewReader(recorded))
			if !s.ok(cmp.Or(err, parseErr)) {
				return
			}
			rounds[i] = append(rounds[i], round{b, iops})
		}
	}
	for i, p := range servers {
		slices.SortFunc(rounds[i], func(a, b round) int { return cmp.Compare(a.share, b.share) })
		r := rounds[i][s.rounds/2]
		fmt.Printf("| %s | %s%s | %.0f | `%s` | %.2f | %.0f |\n", name, p.name, s.label, r.iops, r.function, r.share, r.iops*s.runtime.Seconds()/r.cpu.Seconds())
	}
}

// busiest is the goroutine with the most CPU time in a process.
type busiest struct {
	// function is the outermost one with a name of its own.
	function string
	cpu      time.Duration
	share    float64
}

// busiestIn reads an execution trace during which a CPU profile ran.
func busiestIn(recorded io.Reader) (b busiest, _ error) {
	const sampleTime = 10 * time.Millisecond
	events, err := trace.NewReader(recorded)
	if err != nil {
		return b, err
	}
	var total time.Duration
	each := map[trace.GoID]time.Duration{}
	for {
		e, err := events.ReadEvent()
		switch {
		case errors.Is(err, io.EOF):
			b.share = float64(b.cpu) / float64(max(total, 1))
			return b, nil
		case err != nil:
			return b, err
		case e.Kind() != trace.EventStackSample:
			continue
		}
		total += sampleTime
		id := e.Goroutine()
		each[id] += sampleTime
		if id > 0 && each[id] > b.cpu { // The scheduler's own time has no goroutine.
			b.cpu, b.function = each[id], cmp.Or(outermost(e.Stack()), b.function)
		}
	}
}

// unnamed also matches C functions, which have no package: a sample in one lacks the goroutine's stack.
var unnamed = regexp.MustCompile(`^(runtime|sync)\.|\.(func|gowrap)\d|^[^.]*$`)

func outermost(stack trace.Stack) (function string) {
	for frame := range stack.Frames() {
		if !unnamed.MatchString(frame.Func) {
			function = path.Base(frame.Func)
		}
	}
	return function
}
