//go:build !quick

package e2e

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/audit"
)

// TestClusterGrowsFromThreeToNine adds six chunkservers to a cluster with the default number of copysets, under a
// verified load. Old data, new data and leaders spread over all nine, and the gateway is never restarted.
func TestClusterGrowsFromThreeToNine(t *testing.T) {
	t.Parallel()
	f := startFleet(t, fleetOptions{copysets: 6, anonymous: true, mdsFlags: []string{"--copysets", "0"}})
	if o := cli(t, nil, "cluster", "speed", "fast", "--mds", f.mds.listen); o.code != 0 {
		t.Fatal(o.stderr)
	}
	g := f.serve()
	small := []string{"--chunk-size", "256K", "--segment-size", "16M"} // so that little data makes many chunks
	open := g.opener("pg")
	load := f.loadThrough(func(ctx context.Context) (audit.Device, error) {
		d, err := open(ctx)
		return &pacedDevice{d, rate.NewLimiter(20, 4), &latencyLog{}}, err
	}, f.newVolume(g, "pg", small...))

	const piece, before, after = 1 << 20, 96, 256
	g.must(append([]string{"volume", "create", "bulk", "--size", fmt.Sprint(after * piece)}, small...)...)
	bulk := nbdDevice{g.open("bulk")}
	content := func(i int64) []byte { return bytes.Repeat([]byte{1, byte(i)}, piece/2) }
	write := func(from, to int64) {
		for i := from; i < to; i++ {
			// A busy machine makes some disks look slow for a while, and a new segment would avoid them.
			f.await("no chunkserver in trouble", func(ctx context.Context) bool {
				servers, err := f.meta.Servers(ctx)
				return err == nil && !slices.ContainsFunc(servers, func(s backend.ServerInfo) bool { return s.State != backend.ServerOnline })
			})
			must(t, bulk.Write(t.Context(), content(i), i*piece))
		}
	}
	write(0, before)
	f.awaitShares(3, before*piece)

	f.grow(6)
	f.awaitShares(9, before*piece)
	write(before, after)
	f.awaitShares(9, after*piece)

	load.progress(100)
	load.end()
	got := make([]byte, piece)
	for i := range int64(after) {
		must(t, bulk.Read(t.Context(), got, i*piece))
		if !bytes.Equal(got, content(i)) {
			t.Fatalf("MiB %d has changed", i)
		}
	}
	copysets, err := f.meta.Copysets(t.Context())
	must(t, err)
	for _, c := range copysets {
		if c.Chunks == 0 {
			t.Errorf("%v has no chunks", c.ID)
		}
	}
}

// awaitShares waits until n chunkservers have reported three replicas of so much data, and each holds within 15 % of
// its share of the bytes and of the replicas. Where there are more servers than replicas, each must also lead.
func (f *fleet) awaitShares(n int, data int64) {
	f.t.Helper()
	began := time.Now()
	for ; ; time.Sleep(time.Second) {
		servers, err := f.meta.Servers(f.t.Context())
		must(f.t, err)
		copysets, err := f.meta.Copysets(f.t.Context())
		must(f.t, err)
		held := map[backend.ServerID]int64{} // without the raft log
		for _, c := range copysets {
			for id, r := range c.Replicas {
				held[id] += r.Bytes
			}
		}
		used, replicas, table := 0.0, 0.0, ""
		for _, s := range servers {
			used, replicas = used+float64(held[s.ID]), replicas+float64(s.Copysets)
			table += fmt.Sprintf("\n%s: %d MiB, %d replicas, leads %d", s.ID.Name(), held[s.ID]>>20, s.Copysets, s.Leaders)
		}
		near := func(own, all float64) bool { return math.Abs(own*float64(n)/all-1) <= 0.15 }
		even := len(servers) == n && used >= float64(3*data) && replicas >= float64(6*n)
		for _, s := range servers {
			even = even && s.State == backend.ServerOnline && (s.Leaders > 0 || n == 3) && near(float64(held[s.ID]), used) && near(float64(s.Copysets), replicas)
		}
		if even {
			f.t.Logf("after %v:%s", time.Since(began).Round(time.Second), table)
			return
		}
		if time.Since(began) > 5*time.Minute+2*testTimeout { // a leadership that has just moved rests for five minutes
			f.t.Fatalf("the chunkservers are not even:%s", table)
		}
	}
}

func TestClusterUpAddsCopysets(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--chunkservers", "1")
	for _, step := range []struct {
		flag        string
		value, want int
	}{{"--chunkservers", 2, 4}, {"--copysets", 5, 5}, {"--chunkservers", 3, 5}} {
		c.must("cluster", "up", step.flag, itoa(step.value))
		if got := len(c.awaitHealthy().Copysets); got != step.want {
			t.Errorf("%d copysets after %s %d, want %d", got, step.flag, step.value, step.want)
		}
	}
	if o := c.cli("cluster", "up", "--copysets", "4"); o.code == 0 {
		t.Error("fewer copysets were accepted")
	}
}
