package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	nbd "github.com/opencurve/curve-nbd/nbd/client"
)

// The set "growth" shows what more volumes, copysets and clients cost a cluster. It changes one of them at a
// time. The data stay the same: the first blocks of so many chunks, dealt out to the volumes. A client has one
// request in flight. fio cannot do that: it needs a job for each volume.
const (
	growthChunks = 1000
	growthBlocks = 8
	growthBlock  = 4096
	chunkBytes   = 16 << 20
	// settleTime is how long a cluster gets to come to rest.
	settleTime = 6 * time.Second
)

// population is a row of the table.
type population struct{ volumes, clients int }

var growthRows = []struct {
	copysets int
	rows     []population
}{
	{2, []population{{1, 32}}},
	{6, []population{{1, 1}, {1, 4}, {1, 16}, {1, 64}, {1, 32}, {10, 32}, {100, 32}, {1000, 32}}},
	{20, []population{{1, 32}}},
	{100, []population{{1, 32}}},
}

func runGrowth(c config) error {
	fmt.Print("\n| copysets | volumes | clients | 4k randwrite | 4k randread |\n|---|---|---|---|---|\n")
	for _, g := range growthRows {
		if c.copysets != 0 && c.copysets != g.copysets {
			continue
		}
		c := c
		c.copysets, c.label = g.copysets, fmt.Sprint(g.copysets)
		servers, err := serversOf("cluster", c)
		if err != nil {
			return err
		}
		if err := grow(c, servers[0], g.rows); err != nil {
			return err
		}
	}
	return nil
}

func grow(c config, s *server, rows []population) error {
	defer s.stop()
	if err := s.start(); err != nil {
		return err
	}
	time.Sleep(settleTime)
	idle, err := s.cpuDuring(func() error { time.Sleep(settleTime); return nil })
	if err != nil {
		return err
	}
	fmt.Printf("| %d | | 0 | %.1f %% of a core for each chunkserver | |\n", c.copysets, 100*idle.Seconds()/settleTime.Seconds()/float64(len(s.others)))
	created := 0
	for _, p := range rows {
		for ; created < p.volumes; created++ {
			if err := s.command(c.bin, "volume", "create", fmt.Sprint("v", created), "--size", fmt.Sprint(growthChunks*chunkBytes)); err != nil {
				return err
			}
		}
		if err := p.measure(c, s); err != nil {
			return fmt.Errorf("%d volumes, %d clients: %w", p.volumes, p.clients, err)
		}
	}
	return nil
}

// crowd is a population with its connections. Connection i is to volume i modulo their number.
type crowd struct {
	population
	conns []*nbd.Conn
}

func (p population) measure(c config, s *server) error {
	w := crowd{population: p}
	for i := range max(p.clients/p.volumes, 1) * p.volumes {
		target := nbd.Target{Network: "unix", Address: s.socket, Export: fmt.Sprint("v", i%p.volumes)}
		conn, err := nbd.Open(context.Background(), target, nbd.Options{})
		if err != nil {
			return err
		}
		defer conn.Close()
		w.conns = append(w.conns, conn)
	}
	var filling errgroup.Group
	filling.SetLimit(32)
	content := slices.Repeat([]byte{1}, growthBlocks*growthBlock)
	for chunk := range growthChunks {
		filling.Go(func() error { return w.do(0, chunk, 0, content, true) })
	}
	if err := filling.Wait(); err != nil {
		return err
	}
	row := fmt.Sprintf("| %d | %d | %d |", c.copysets, p.volumes, p.clients)
	for _, write := range []bool{true, false} {
		var runs []result
		for range c.rounds {
			r, err := w.run(s, c.runtime, write)
			if err != nil {
				return err
			}
			runs = append(runs, r)
		}
		row += fmt.Sprintf(" %.1fk, %.0f us, p99 %.1f ms |", median(runs, iops)/1000, median(runs, cpu), median(runs, func(r result) float64 { return r.P99Millis }))
	}
	fmt.Println(row)
	return nil
}

// do makes a request of a client.
func (w crowd) do(who, chunk, block int, data []byte, write bool) error {
	conn := w.conns[(who*w.volumes+chunk%w.volumes)%len(w.conns)]
	off := uint64(chunk/w.volumes)*chunkBytes + uint64(block)*growthBlock
	if write {
		return conn.Write(context.Background(), data, off, 0)
	}
	return conn.Read(context.Background(), data, off, 0)
}

func (w crowd) run(s *server, runtime time.Duration, write bool) (result, error) {
	waits := make([][]time.Duration, w.clients)
	began := time.Now()
	used, err := s.cpuDuring(func() error {
		var clients errgroup.Group
		for who := range waits {
			clients.Go(func() (err error) {
				data := slices.Repeat([]byte{2}, growthBlock)
				for more := true; more && err == nil; more = time.Since(began) < runtime {
					sent := time.Now()
					err = w.do(who, rand.N(growthChunks), rand.N(growthBlocks), data, write)
					waits[who] = append(waits[who], time.Since(sent))
				}
				return err
			})
		}
		return clients.Wait()
	})
	if err != nil {
		return result{}, err
	}
	took, all := time.Since(began), slices.Concat(waits...)
	slices.Sort(all)
	n := float64(len(all))
	return result{IOPS: n / took.Seconds(), CPUMicros: float64(used.Microseconds()) / n, P99Millis: all[len(all)*99/100].Seconds() * 1000}, nil
}

// cpuDuring returns the processor time that all processes of the server take while work runs.
func (s *server) cpuDuring(work func() error) (used time.Duration, err error) {
	before, err := s.cpuTimes()
	if err == nil {
		err = work()
	}
	if err != nil {
		return 0, err
	}
	after, err := s.cpuTimes()
	for i := range after {
		used += after[i] - before[i]
	}
	return used, err
}
