//go:build planted && !race

package chunkstore_test

import (
	"bytes"
	"testing"

	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// TestPowerCutTestNoticesPlantedBugs breaks the store in the ways that
// TestFlushedBlocksSurviveEveryPowerCut is there to notice. It computes all the time, so
// it is left to the build without the race detector: `make test-all` runs this package in both.
func TestPowerCutTestNoticesPlantedBugs(t *testing.T) {
	tier.SkipQuick(t)
	for _, bug := range chunkstore.PlantedBugs {
		wantNoticed(t, bug, func(seed uint64) *powerCuts { return newPowerCuts(seed, 512, bug) })
	}
	for _, bug := range chunkstore.LayerBugs {
		wantNoticed(t, bug, func(seed uint64) *powerCuts { return newSnapshotCuts(seed, bug) })
	}
	for _, bug := range chunkstore.IntentBugs {
		wantNoticed(t, bug, func(seed uint64) *powerCuts { return newSnapshotCuts(seed, bug).withIntents() })
	}
	wantNoticed(t, chunkstore.TrustedWriteOut, func(seed uint64) *powerCuts { return newBehindCuts(seed, chunkstore.TrustedWriteOut) })
}

func TestMergeTestNoticesAForgottenMerge(t *testing.T) {
	if !losesWriteAfterMerge(t, chunkstore.ForgottenMerge) {
		t.Error("not noticed")
	}
}

func wantNoticed(t *testing.T, bug string, schedule func(seed uint64) *powerCuts) {
	t.Run(bug, func(t *testing.T) {
		t.Parallel()
		for seed := range uint64(10) {
			p := schedule(seed)
			p.deeper = false
			if err := p.run(250); err != nil {
				first, _, _ := bytes.Cut([]byte(err.Error()), []byte("\n"))
				t.Logf("noticed with seed %d: %s", seed, first)
				return
			}
		}
		t.Error("not noticed in any schedule")
	})
}
