package raftnet

import (
	"slices"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func TestSecondProcessWithAnIDIsRefusedWhileTheFirstIsAlive(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, nil)
		c.stableLeader(0)
		original := c.servers[0]
		ln, err := virtual.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		refused := make(chan backend.ServerID, 1000)
		twin, err := Start(Options{Self: original.id, Cluster: "test", Listener: ln, Dial: virtual.Dial, Twin: func(peer backend.ServerID) { refused <- peer }})
		if err != nil {
			t.Fatal(err)
		}
		defer twin.Close()
		links := func() (all []*link) {
			for _, s := range c.servers[1:] {
				p := s.net.peer(original.id)
				all = append(all, p.control.Load(), p.data.Load())
			}
			return all
		}
		before := links()
		twin.SetAddresses(c.book())
		limit := time.After(testTimeout)
		for by := map[backend.ServerID]int{}; by[2] < 5 || by[3] < 5; {
			select {
			case peer := <-refused:
				by[peer]++
			case <-limit:
				t.Fatalf("the peers have refused the second process %v times: one of them has taken it for the first", by)
			}
		}
		if after := links(); !slices.Equal(before, after) {
			t.Error("the peers have dropped their links to the first process")
		}
		c.stop(original)
		for _, id := range []backend.ServerID{2, 3} {
			for deadline := time.Now().Add(testTimeout); twin.peer(id).control.Load() == nil; time.Sleep(time.Millisecond) {
				if time.Now().After(deadline) {
					t.Fatalf("%v refuses the process though the first one has ended", id)
				}
			}
		}
	})
}
