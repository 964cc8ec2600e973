//go:build !quick

package e2e

import (
	"sync/atomic"
	"testing"
	"time"
)

// TestLimitsChangeWhileAVolumeIsOpen sets them at a gateway that has not got the volume,
// for a client of the one that has it.
func TestLimitsChangeWhileAVolumeIsOpen(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--chunkservers", "1")
	holder, other := c.serve("--owner", "holder"), c.serve("--owner", "other")
	holder.must("volume", "create", "pg", "--size", "8M")
	conn := holder.open("pg")
	var reads atomic.Int64
	ended := make(chan error, 1)
	go func() {
		sector := make([]byte, 4096)
		for {
			if err := conn.Read(t.Context(), sector, 0, 0); err != nil {
				ended <- err
				return
			}
			reads.Add(1)
		}
	}()
	t.Cleanup(func() { <-ended })

	type limits struct {
		IOPS      int64 `json:"iops"`
		IOPSBurst int64 `json:"iops_burst"`
		BPS       int64 `json:"bps"`
		BPSBurst  int64 `json:"bps_burst"`
	}
	for _, step := range []struct {
		name           string
		flags          []string
		now            limits
		atLeast, below int64 // reads a second
	}{
		{"a limit", []string{"--iops", "20", "--iops-burst", "1"}, limits{IOPS: 20, IOPSBurst: 1}, 10, 30},
		{"one too low by mistake", []string{"--bps", "1"}, limits{IOPS: 20, IOPSBurst: 1, BPS: 1}, 0, 1},
		{"that is raised", []string{"--bps", "1G"}, limits{IOPS: 20, IOPSBurst: 1, BPS: 1 << 30}, 10, 30},
		{"none", []string{"--bps", "0", "--iops", "0"}, limits{}, 100, 1 << 30},
	} {
		if now := mustJSON[limits](other, append([]string{"volume", "set", "pg"}, step.flags...)...); now != step.now {
			t.Errorf("%s: the volume has %+v, want %+v", step.name, now, step.now)
		}
		began := time.Now()
		holder.eventually(step.name+": the client does not notice", func() bool {
			before := reads.Load()
			time.Sleep(time.Second)
			rate := reads.Load() - before
			return rate >= step.atLeast && rate < step.below
		})
		if took := time.Since(began); took > 10*time.Second {
			t.Errorf("%s: the client noticed after %v", step.name, took)
		}
	}
	conn.Close()
}
