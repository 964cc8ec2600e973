//go:build planted && !race

package simcluster

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/testkit/tier"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// withLoad runs a story on a cluster of three chunkservers with a time scale, whose clients verify all that they read.
func withLoad(t *testing.T, scale int32, delay time.Duration, story func(*nemesis) error) {
	planted.Simulate()
	var n *nemesis
	virtual.Run(t, func(t *testing.T) {
		n = &nemesis{cluster: newCluster(*firstSeed, "", t.TempDir()), copysets: firstCopysets}
		n.firstServers, n.offlineAfter, n.leaseTTL, n.logLimit = 3, time.Hour, time.Duration(scale)*leaseTTL, 64<<20
		n.timeScale.Store(scale)
		for _, host := range append([]string{"10.0.0.1", "10.0.0.2", "10.0.0.3", gatewayHost(0), gatewayHost(1), operatorHost}, mdsHosts...) {
			n.net.Congest(host, virtual.Congestion{Delay: delay})
		}
		defer n.close()
		for _, phase := range []func(*nemesis) error{(*nemesis).startSettled, (*nemesis).startClients, story, (*nemesis).healAndCheck, (*nemesis).compareReplicas} {
			if err := phase(n); err != nil || n.failed() {
				n.mu.Lock()
				defer n.mu.Unlock()
				t.Fatalf("%v %q\n%s", err, n.violations, n.text.Bytes()[max(0, n.text.Len()-16<<10):])
			}
		}
	})
	if err := n.load.judge(); err != nil {
		t.Error(err)
	}
}

func (r *record) allTerms() map[replicaID]uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.terms)
}

func TestStretchedClusterOnASlowNetworkHoldsNoElection(t *testing.T) {
	withLoad(t, 4, 100*time.Millisecond, func(n *nemesis) error {
		// If one server has won both first elections, the MDS transfers one leadership after five minutes.
		for end := time.Now().Add(tier.Size(0, 6*time.Minute)); n.record.leader(1) == n.record.leader(2) && time.Now().Before(end); {
			time.Sleep(time.Second)
		}
		time.Sleep(15 * time.Second)
		before := n.record.allTerms()
		for end := time.Now().Add(tier.Size(time.Second, 10*time.Minute)); time.Now().Before(end); {
			if err := n.awaitClients(4); err != nil {
				return err
			}
		}
		if after := n.record.allTerms(); !maps.Equal(before, after) {
			return fmt.Errorf("the terms went from %v to %v", before, after)
		}
		n.inject(powerCut, n.record.leader(1), forever)
		n.inject(powerCut, n.record.leader(mdsGroup), forever)
		return n.awaitClients(4)
	})
}

func TestTimeScaleChangesWithARollingRestart(t *testing.T) {
	tier.SkipQuick(t)
	withLoad(t, 1, 0, func(n *nemesis) error {
		for _, scale := range []int32{timing.MaxScale, 1} {
			n.timeScale.Store(scale)
			all := slices.Concat(n.mds, n.servers)
			for i, m := range all {
				n.inject(powerCut, m, forever)
				n.healAllBut(nil)
				if err := errors.Join(n.await("it serves", m.serves), n.awaitClients(4), n.await("all MDS vote", n.mdsSettled)); err != nil {
					return err
				}
				_, notes, err := n.meta.CopysetsWithNotes(n.life)
				if warns := len(notes.Warnings) > 0; err != nil || i >= len(n.mds) && warns != (i < len(all)-1) {
					return fmt.Errorf("at scale %d, after the restart of %s: warnings %q, %v", scale, m.host, notes.Warnings, err)
				}
			}
		}
		return nil
	})
}

func TestClusterIsFoundedOnTheSlowestNetwork(t *testing.T) {
	withLoad(t, timing.MaxScale, timing.Scale(timing.MaxScale).RoundTrip()/2, func(n *nemesis) error {
		return errors.Join(n.await("all MDS vote", n.mdsSettled), n.awaitClients(1))
	})
}
