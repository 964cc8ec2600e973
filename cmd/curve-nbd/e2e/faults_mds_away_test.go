//go:build !quick

package e2e

import (
	"context"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/audit"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestVolumeWithoutMDS, tier.Faults)

// TestVolumeWithoutMDS: whoever has a volume open does not miss the MDS, not even where
// this open has never been. Only what needs a new segment waits.
func TestVolumeWithoutMDS(t *testing.T) {
	t.Parallel()
	const deadline = 3 * time.Second
	// Longer than a call to the MDS may take, and than a lease.
	away := scaled(12*time.Second, 2*time.Minute)
	f := startFleet(t, fleetOptions{copysets: 6, defaultLease: true})
	g, hasty := f.serve("--owner", "patient"), f.serve("--owner", "hasty", "--io-deadline", deadline.String())
	v := g.newWideVolume(wideVolume{name: "pg", blocks: 1024, every: 8 << 20}, "--size", "10G")
	const never = 9 << 30 // where nobody wrote before the MDS went
	log := v.newLog(t)
	fill(t, connect(t, v.opener(g)), log)
	g.awaitLog("export closed")

	open := v.openHalf(t, g)
	patientClient, hastyClient := connect(t, g.opener(v.name)), connect(t, hasty.opener(hasty.newManySegments("hasty").name))
	f.kill(f.mds)
	killed := time.Now()
	waits, fails := beginWrite(patientClient, never), beginWrite(hastyClient, 0)
	load := f.loadThrough(open, log)
	if err := fails.wait(t); err == nil || fails.took < deadline || fails.took > 3*deadline {
		t.Errorf("a write to a new segment with a deadline of %v ended after %v: %v", deadline, fails.took, err)
	}
	time.Sleep(time.Until(killed.Add(away))) // the fault itself
	load.progress(100)
	if waits.over() {
		t.Errorf("a write to a new segment did not wait for the MDS, but ended after %v: %v", waits.took, waits.err)
	}
	f.start(f.mds)
	if err := waits.wait(t); err != nil {
		t.Errorf("a write to a new segment while the MDS was away: %v", err)
	}
	load.end()
	if slowest := load.meter.Stalls().Slowest; slowest > 6*time.Second {
		t.Errorf("a request for what was allocated took %v: it waited for the MDS", slowest)
	}
}

// fill writes all blocks of a log once, and closes the device.
func fill(t *testing.T, d audit.Device, log *audit.Log) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	data := make([]byte, log.Options().Blocks*audit.BlockBytes)
	change, err := log.Write(1000, 0, data)
	must(t, err)
	must(t, d.Write(ctx, data, 0))
	must(t, log.Acknowledge(change, false))
	must(t, d.Close())
}

// openHalf opens a volume for a load that begins without an MDS, when no client can
// connect, and reads the first half of it.
func (v wideVolume) openHalf(t *testing.T, g *gateway) func(ctx context.Context) (audit.Device, error) {
	t.Helper()
	ready := make(chan audit.Device, faultWorkers)
	for range faultWorkers {
		ready <- connect(t, v.opener(g))
	}
	must(t, connect(t, v.opener(g)).Read(t.Context(), make([]byte, v.blocks/2*audit.BlockBytes), 0))
	return func(ctx context.Context) (audit.Device, error) {
		select {
		case d := <-ready:
			return d, nil
		default:
			return v.opener(g)(ctx)
		}
	}
}
