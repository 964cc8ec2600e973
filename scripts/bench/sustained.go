package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/playground"
	"github.com/opencurve/curve-nbd/operate/playground/playgroundtest"
	"github.com/opencurve/curve-nbd/pki"
)

// The set "sustained" shows what a cluster does after the first seconds: its volume does not fit into the
// raft log, all of it was written before, its servers were killed and restarted, and runs are long. Neither
// side encrypts.

// sustained returns c with the defaults of this set.
func (c config) sustained() config {
	if !c.given["tls"] {
		c.tls, c.oldTLS = pki.ModeOff, pki.ModeOff
	}
	if !c.given["size"] {
		c.sizeMiB = 4 << 10
	}
	if !c.given["time"] {
		c.runtime = 20 * time.Second
	}
	return c
}

func sustainedServers(c config, ours func(flags ...string) *server) ([]*server, error) {
	s, cluster, err := startCluster(c, ours)
	if err != nil {
		return nil, err
	}
	peer := cephServer(c)
	s.steady, peer.steady = true, true
	s.age = func() error { return s.restartOthers(cluster) }
	if mds := os.Getenv("CURVEBS_MDS"); mds != "" && c.tls == pki.ModeOff { // CurveBS does not encrypt
		return []*server{s, peer, curveServer(c, mds)}, nil
	}
	return []*server{s, peer}, nil
}

// copysetServers returns a cluster with 100 copysets, and one with the usual number.
func copysetServers(c config) (servers []*server, err error) {
	for _, copysets := range []int{100, usualCopysets} {
		c := c
		c.copysets, c.label = copysets, fmt.Sprint(c.label, " ", copysets)
		cluster, err := serversOf("cluster", c)
		if err != nil {
			for _, s := range servers {
				s.stop()
			}
			return nil, err
		}
		cluster[0].steady = true
		servers = append(servers, cluster[0])
	}
	return servers, nil
}

// restartOthers kills each server of the cluster and starts it again, one after the other.
func (s *server) restartOthers(cluster *playground.Cluster) error {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	for _, other := range s.others {
		if err := cluster.Stop(ctx, syscall.SIGKILL, other.name); err != nil {
			return err
		}
		if err := cluster.Start(ctx, other.name); err != nil {
			return err
		}
		// Up returns when all copysets have a leader. One that is behind may follow later.
		if _, err := cluster.Up(ctx, playground.Options{}); err != nil {
			return err
		}
	}
	status, err := playgroundtest.Status(ctx, cluster)
	if err != nil {
		return err
	}
	for i, cs := range status.Chunkservers {
		s.others[i] = process{cs.ID, cs.PID}
	}
	for _, transfer := range s.evenLeaders {
		for err = s.command(transfer...); err != nil; err = s.command(transfer...) {
			if !waits.Sleep(ctx, time.Second) { // the new leader may still be catching up
				return err
			}
		}
	}
	return nil
}

// rateMillis is the time between two entries of fio's log of rates.
const rateMillis = 500

// steadiness reads fio's log of rates, and divides that of the last quarter by that of the second one. The
// first quarter is left out, because caches fill then.
func steadiness(path string) (float64, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	var rates []float64
	for line := range strings.Lines(string(text)) {
		fields := strings.Split(line, ", ") // time, KiB/s, direction, block size, …
		if len(fields) < 2 {
			return 0, fmt.Errorf("%s: a line of fio's log says %q", path, line)
		}
		rate, err := strconv.ParseFloat(fields[1], 64)
		if err != nil {
			return 0, fmt.Errorf("%s: %w", path, err)
		}
		rates = append(rates, rate)
	}
	quarter := len(rates) / 4
	if quarter == 0 {
		return 0, nil
	}
	return mean(rates[len(rates)-quarter:]) / mean(rates[quarter:2*quarter]), nil
}

func mean(values []float64) float64 {
	sum := 0.0
	for v := range slices.Values(values) {
		sum += v
	}
	return sum / float64(len(values))
}
