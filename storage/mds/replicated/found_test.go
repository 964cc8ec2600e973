package replicated_test

import (
	"errors"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/replicated"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func TestWithJoinOnlyAFoundedDirectoryBeginsACluster(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		first := newOne(t)
		first.address = "127.0.0.1:6700"
		refused(t, "an empty directory", first.start(first.address), backend.ErrInvalid, "mount its disk")
		if err := replicated.Found(first.dir); err != nil {
			t.Fatal(err)
		}
		if err := first.start(first.address); err != nil {
			t.Fatal(err)
		}
		first.store()
		if second := startOne(t, first.address); second.who().GetCluster() != first.who().GetCluster() {
			t.Error("the second MDS is of another cluster")
		}
		first.stop()
		if err := replicated.Found(first.dir); !errors.Is(err, backend.ErrExists) {
			t.Errorf("a second founding: %v", err)
		}
	})
}

func TestIntactMembersOutlastAStrangerAtTheAddressOfOne(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startGroup(t, 3)
		g.leader().withCopyset()
		cluster := g[0].who().GetCluster()
		for _, o := range g {
			o.stop()
		}
		stranger := newOne(t)
		stranger.address = g[0].address
		if err := stranger.start(); err != nil {
			t.Fatal(err)
		}
		for _, o := range g[1:] {
			if err := o.start(g[0].address, g[1].address, g[2].address); err != nil {
				t.Fatal(err)
			}
		}
		if got := g[1:].leader().who().GetCluster(); got != cluster {
			t.Errorf("they lead cluster %s, not %s", got, cluster)
		}
	})
}
