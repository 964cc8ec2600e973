//go:build planted && !race

package simcluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

func (p twoPools) awaitReplicas(pool string, want int) {
	p.t.Helper()
	p.must(p.await(fmt.Sprint("all copysets have replicas: ", want), func() bool {
		all, notes, err := p.meta.CopysetsWithNotes(p.life)
		return err == nil && !strings.Contains(fmt.Sprint(notes.Warnings), "is changing") && !slices.ContainsFunc(all, func(c backend.CopysetInfo) bool {
			return c.Pool == pool && (len(c.Peers) != want || len(c.Replicas[c.Leader].Voters) != want)
		})
	}))
}

func TestReplicaCountChangesWhileClientsWrite(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		p.refused(p.meta.SetReplicas(p.life, "default", 1, false), backend.ErrInvalid, "--yes")
		p.refused(p.meta.SetReplicas(p.life, "default", 5, false), backend.ErrInvalid, "as many machines")
		p.refused(p.meta.SetReplicas(p.life, "default", 0, true), backend.ErrInvalid, "1 to 7")
		p.refused(p.meta.SetReplicas(p.life, "x", 3, false), backend.ErrNotFound, "pool list")
		p.rest = 200 * time.Millisecond
		stop := p.busy()
		p.must(p.meta.SetReplicas(p.life, "default", 1, true))
		p.awaitReplicas("", 1)
		if _, notes, _ := p.meta.CopysetsWithNotes(p.life); !strings.Contains(fmt.Sprint(notes.Warnings), "pool default has no redundancy") {
			t.Errorf("the warnings are %q", notes.Warnings)
		}
		p.must(p.meta.SetReplicas(p.life, "default", 3, false))
		p.record.leader(mdsGroup).stop(false)
		p.awaitReplicas("", 3)
		p.awaitReplicas(secondPool, 3)
		if longest := stop(); longest > time.Second {
			t.Errorf("a change took %v", longest)
		}
		p.servers[0].stop(false)
		p.wantData(p.owner)
	})
}

func TestLowerReplicaCountDropsTheReplicasOfAFailedDisk(t *testing.T) {
	tier.SkipQuick(t)
	for i, ago := range []time.Duration{0, 0, 0, 10 * time.Second} { // before and after the MDS has noticed
		withTwoPools(t, func(p twoPools) {
			p.servers[i%3].stop(false)
			time.Sleep(ago)
			p.must(p.meta.SetReplicas(p.life, "default", 1, true))
			p.awaitReplicas("", 1)
			p.wantData(p.owner)
		})
	}
}

func TestRestoredMetadataKeepAHigherReplicaCount(t *testing.T) {
	tier.SkipQuick(t)
	wantThree := func(r *restoreRun) {
		time.Sleep(10 * time.Second)
		twoPools{nemesis: r.nemesis, t: r.t}.awaitReplicas("", 3)
	}
	restoreAfter(t, *firstSeed, func(r *restoreRun) {
		r.midway = func() {}
		r.must(r.create())
		r.must(r.write(r.all[0]))
		r.takeBackup()
		for range 2 {
			r.must(r.await("a chunkserver starts", r.addServer("").serves))
		}
		time.Sleep(2 * time.Second)
		r.must(r.meta.SetReplicas(r.life, "default", 3, false))
		r.replicas = 3
		wantThree(r)
	}, wantThree)
}
