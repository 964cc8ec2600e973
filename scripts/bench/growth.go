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

// Each row is measured in turn with this one, on a cluster of its own: a machine's speed changes by the minute.
var usual = population{1, 32}

const usualCopysets = 6

var growthRows = []struct {
	copysets int
	rows     []population
}{
	{2, []population{usual}},
	{6, []population{{1, 1}, {1, 4}, {1, 16}, {1, 64}, usual, {10, 32}, {100, 32}, {1000, 32}}},
	{20, []population{usual}},
	{100, []population{usual}},
}

func runGrowth(c config) error {
	s, err := startGrowing(c, usualCopysets, "usual")
	if err != nil {
		return err
	}
	defer s.stop()
	base, err := s.gather(usual)
	defer base.leave()
	if err != nil {
		return err
	}
	fmt.Print("\n| copysets | volumes | clients | 4k randwrite | 4k randread |\n|---|---|---|---|---|\n")
	for _, g := range growthRows {
		if c.copysets != 0 && c.copysets != g.copysets {
			continue
		}
		if err := grow(c, g.copysets, g.rows, base); err != nil {
			return err
		}
	}
	return nil
}

// growing is a cluster and its gateway, with the volumes v0, v1 and so on.
type growing struct {
	*server
	bin     string
	volumes int
}

func startGrowing(c config, copysets int, label string) (*growing, error) {
	c.copysets, c.label = copysets, label
	servers, err := serversOf("cluster", c)
	if err != nil {
		return nil, err
	}
	if err := servers[0].start(); err != nil {
		servers[0].stop()
		return nil, err
	}
	return &growing{server: servers[0], bin: c.bin}, nil
}

func grow(c config, copysets int, rows []population, base crowd) error {
	s, err := startGrowing(c, copysets, fmt.Sprint(copysets))
	if err != nil {
		return err
	}
	defer s.stop()
	time.Sleep(settleTime)
	idle, err := s.cpuDuring(func() error { time.Sleep(settleTime); return nil })
	if err != nil {
		return err
	}
	fmt.Printf("| %d | | 0 | %.1f %% of a core for each chunkserver | |\n", copysets, 100*idle.Seconds()/settleTime.Seconds()/float64(len(s.others)))
	for _, p := range rows {
		w, err := s.gather(p)
		cells := ""
		if err == nil {
			cells, err = w.beside(base, c)
		}
		w.leave()
		if err != nil {
			return fmt.Errorf("%d copysets, %d volumes, %d clients: %w", copysets, p.volumes, p.clients, err)
		}
		fmt.Printf("| %d | %d | %d |%s\n", copysets, p.volumes, p.clients, cells)
	}
	return nil
}

// crowd is a population with its connections. Connection i is to volume i modulo their number.
type crowd struct {
	population
	server *server
	conns  []*nbd.Conn
}

// gather makes the volumes that are missing, connects the clients, and writes the data. Call leave also after
// an error.
func (s *growing) gather(p population) (crowd, error) {
	w := crowd{population: p, server: s.server}
	for ; s.volumes < p.volumes; s.volumes++ {
		if err := s.command(s.bin, "volume", "create", fmt.Sprint("v", s.volumes), "--size", fmt.Sprint(growthChunks*chunkBytes)); err != nil {
			return w, err
		}
	}
	for i := range max(p.clients/p.volumes, 1) * p.volumes {
		target := nbd.Target{Network: "unix", Address: s.socket, Export: fmt.Sprint("v", i%p.volumes)}
		conn, err := nbd.Open(context.Background(), target, nbd.Options{})
		if err != nil {
			return w, err
		}
		w.conns = append(w.conns, conn)
	}
	var filling errgroup.Group
	filling.SetLimit(32)
	content := slices.Repeat([]byte{1}, growthBlocks*growthBlock)
	for chunk := range growthChunks {
		filling.Go(func() error { return w.do(0, chunk, 0, content, true) })
	}
	return w, filling.Wait()
}

func (w crowd) leave() {
	for _, conn := range w.conns {
		conn.Close()
	}
}

// beside measures w in turn with base, and returns the cells for writes and reads.
func (w crowd) beside(base crowd, c config) (cells string, err error) {
	for _, write := range []bool{true, false} {
		var runs [2][]result
		for round := range c.rounds {
			for i := range runs {
				who := (round + i) % len(runs) // the other one goes first each round
				r, err := []crowd{w, base}[who].run(c.runtime, write)
				if err != nil {
					return "", err
				}
				runs[who] = append(runs[who], r)
			}
		}
		own := func(of func(result) float64) float64 { return median(runs[0], of) }
		ratio := func(of func(result) float64) float64 { return own(of) / median(runs[1], of) }
		cells += fmt.Sprintf(" %.1fk (%.2fx), %.0f us (%.2fx), p99 %.1f ms (%.2fx) |",
			own(iops)/1000, ratio(iops), own(cpu), ratio(cpu), own(p99), ratio(p99))
	}
	return cells, nil
}

func p99(r result) float64 { return r.P99Millis }

// do makes a request of a client.
func (w crowd) do(who, chunk, block int, data []byte, write bool) error {
	conn := w.conns[(who*w.volumes+chunk%w.volumes)%len(w.conns)]
	off := uint64(chunk/w.volumes)*chunkBytes + uint64(block)*growthBlock
	if write {
		return conn.Write(context.Background(), data, off, 0)
	}
	return conn.Read(context.Background(), data, off, 0)
}

func (w crowd) run(runtime time.Duration, write bool) (result, error) {
	waits := make([][]time.Duration, w.clients)
	began := time.Now()
	used, err := w.server.cpuDuring(func() error {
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
