package main

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/opencurve/curve-nbd/internal/waits"
	nbd "github.com/opencurve/curve-nbd/nbd/client"
)

// The set "soak" shows whether speed and disk use last. One cluster gets a mixed load for an hour, with a snapshot
// every minute, and another one for a minute. Then they are measured in turn, because a machine's speed changes
// within the hour. At the end, the data is verified, trimmed and purged.

// reclaimTime is how long a cluster gets to give space back.
const reclaimTime = 40 * time.Second

// soaked is a cluster under the mixed load.
type soaked struct {
	*server
	c    config
	load *mixedLoad
}

func runSoak(c config, interrupted <-chan os.Signal) error {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		select {
		case <-interrupted:
			cancel()
		case <-ctx.Done():
		}
	}()

	var both []soaked
	for i, age := range []time.Duration{c.age, min(c.age, time.Minute)} {
		c.label = []string{" soaked", " young"}[i]
		servers, err := serversOf("cluster", c)
		if err != nil {
			return err
		}
		s := soaked{server: servers[0], c: c}
		defer s.stop()
		if err := s.soak(ctx, age); err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
		s.awaitMerges(ctx)
		both = append(both, s)
	}
	if err := compareSoaked(ctx, c, both); err != nil {
		return err
	}
	return both[0].giveBack(ctx)
}

// soak fills the volume and runs the load. Each snapshot is removed after half a minute.
func (s *soaked) soak(ctx context.Context, age time.Duration) error {
	if err := s.start(); err != nil {
		return err
	}
	conn, err := nbd.Open(ctx, nbd.Target{Network: "unix", Address: s.socket, Export: s.export}, nbd.Options{})
	if err != nil {
		return err
	}
	s.load, s.steady = newMixedLoad(conn, s.size), true
	s.env = append(s.env, "CURVE_CONTROL_TIMEOUT=5m")
	if err := s.load.fill(ctx); err != nil {
		return err
	}
	for minute, began := 1, time.Now(); time.Since(began) < age; minute++ {
		for _, verb := range []string{"create", "rm"} {
			if err := s.command(s.c.bin, "volume", "snapshot", verb, fmt.Sprint(s.export, "@m", minute)); err != nil {
				return err
			}
			r, err := s.load.run(ctx, min(age, time.Minute)/2)
			if err != nil {
				return err
			}
			fmt.Fprintf(os.Stderr, "%s: minute %d, after snapshot %s: %.0f MiB/s; %s\n", s.name, minute, verb, r.MiBps, s.space())
		}
	}
	return nil
}

// awaitMerges waits until the cluster gives no more space back. Until then it would take the disk from the other one.
func (s soaked) awaitMerges(ctx context.Context) {
	began := time.Now()
	for last := int64(-1); waits.Sleep(ctx, reclaimTime/2); {
		now := allocated(s.firstServer() + "/chunks")
		if now>>20 == last>>20 {
			break
		}
		last = now
	}
	fmt.Printf("\n%s, at rest after %v: %s\n", s.name, time.Since(began).Round(time.Second), s.space())
}

func compareSoaked(ctx context.Context, c config, both []soaked) error {
	table := newResults("soak", []*server{both[0].server, both[1].server})
	for _, w := range []workload{{name: "mixed load"}, {name: "1M read QD16, cold", rw: "read", bs: "1M", depth: 16, numJobs: 1}} {
		for turn := range 2 * c.rounds {
			s := both[(turn+turn/2)%2] // the other one goes first each round
			r, err := s.measure(ctx, w)
			if err != nil {
				return fmt.Errorf("%s on %s: %w", w.name, s.name, err)
			}
			table.add(w, s.server, r)
		}
	}
	both[0].steady, both[1].steady = false, false // the mixed load has no latencies to print
	table.print(os.Stdout)
	return nil
}

func (s soaked) measure(ctx context.Context, w workload) (r result, err error) {
	if w.rw != "" {
		return s.server.measure(s.c, w)
	}
	syscall.Sync()
	used, err := s.cpuDuring(func() (err error) {
		r, err = s.load.run(ctx, s.c.runtime)
		return err
	})
	r.CPUMicros = float64(used.Microseconds()) / r.IOPS / s.c.runtime.Seconds()
	return r, err
}

// giveBack prints the disk use with all data, after a trim of one half, and after the purge of the volume.
func (s soaked) giveBack(ctx context.Context) error {
	for _, step := range []struct {
		name string
		do   func() error
	}{
		{"verified", func() error { return s.load.verify(ctx) }},
		{"half trimmed", func() error { return s.load.trim(ctx, 0, len(s.load.stamps)/2) }},
		{"purged", func() error {
			if err := s.load.conn.Disconnect(ctx); err != nil {
				return err
			}
			clear(s.load.stamps)
			return s.command(s.c.bin, "volume", "rm", "--purge", s.export)
		}},
	} {
		if err := step.do(); err != nil {
			return err
		}
		time.Sleep(reclaimTime)
		fmt.Printf("\n%s: %s\n", step.name, s.space())
	}
	return nil
}

// firstServer returns the directory of the first chunkserver.
func (s soaked) firstServer() string {
	return filepath.Join(s.c.dir, "cluster"+strings.TrimSpace(s.c.label), s.others[0].name)
}

// space describes the disk use of the first chunkserver.
func (s soaked) space() string {
	dir := s.firstServer()
	return fmt.Sprintf("%d MiB of data take %d MiB in chunks and places, and %d MiB in the raft log",
		s.load.dataBytes()>>20, allocated(dir+"/chunks")>>20, allocated(dir+"/log")>>20)
}

// allocated ignores files that the server removes meanwhile.
func allocated(dir string) (bytes int64) {
	_ = filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil {
			bytes += info.Sys().(*syscall.Stat_t).Blocks * 512
		}
		return nil
	})
	return bytes
}
