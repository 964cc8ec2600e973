//go:build planted && !race

package places_test

import (
	"testing"

	"github.com/opencurve/curve-nbd/storage/places"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

func TestPowerCutsFindEachBrokenRule(t *testing.T) {
	tier.SkipQuick(t)
	const testTimeout = 3000
	defer places.Plant(places.NoBug)
	for name, bug := range map[string]places.Bug{
		"a record is written before its payload is durable":     places.PayloadNotSynced,
		"a place that the log names is changed":                 places.NamedPlaceChanged,
		"a place is free while the map on the disk names it":    places.ReleasedBeforeMap,
		"a place is free before the removal of its chunk is":    places.ReleasedBeforeRemoval,
		"a place is free before the deletion of its entry is":   places.ReleasedBeforeRecord,
		"a map is written before the data that was copied home": places.MapBeforeHome,
	} {
		t.Run(name, func(t *testing.T) {
			places.Plant(bug)
			for seed := range uint64(testTimeout) {
				if err := survive(t, seed); err != nil {
					t.Logf("found with seed %d: %v", seed, err)
					return
				}
			}
			t.Errorf("not found with %d seeds", testTimeout)
		})
	}
}

func TestPowerCutsFindMasksThatAreWrittenBeforeTheirMap(t *testing.T) {
	tier.SkipQuick(t)
	defer places.Plant(places.NoBug)
	places.Plant(places.MasksBeforeMap)
	if surviveWithMasks(t) == nil {
		t.Error("not found")
	}
}
