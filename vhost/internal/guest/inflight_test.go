package guest

import (
	"errors"
	"math/rand/v2"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/vhost/internal/wire"
	"github.com/opencurve/curve-nbd/volume"
)

func TestCrashAtAnyStepLeavesExactlyTheUnpublishedRequests(t *testing.T) {
	const size = 8
	memory, area := &Memory{Quota: volume.NewLimits(nil, 9, 1<<20)}, new(Inflight)
	file, fileErr := unix.MemfdCreate("guest", unix.MFD_CLOEXEC)
	areaFile, about, areaErr := CreateInflight(wire.Inflight{Queues: 2, QueueSize: size})
	if err := errors.Join(fileErr, areaErr, unix.Ftruncate(file, 4096), memory.Add(wire.Region{Size: 4096}, file), area.Open(about, areaFile, memory.Quota)); err != nil {
		t.Fatal(err)
	}
	defer func() { memory.Close(); area.Close(); unix.Close(file); unix.Close(areaFile) }()

	// open has the heads that the guest still waits for, oldest first.
	var open []uint16
	var taken uint16
	rng := rand.New(rand.NewPCG(1, 2))
	for life := range 60_000 { // the indexes wrap around
		ring, _ := NewRing(memory, size, 0)
		ring.Address = wire.VringAddr{Avail: 1024, Used: 2048}
		locateErr := ring.Locate()
		ledger, err := area.ForRing(1, ring)
		if err = errors.Join(locateErr, err); err != nil {
			t.Fatal(err)
		}
		if again := ledger.Resume(); !slices.Equal(again, open) || ring.Next != taken {
			t.Fatalf("life %d goes on with %v at %d, want %v at %d", life, again, ring.Next, open, taken)
		}
		for range rng.IntN(size) {
			if head := uint16(rng.IntN(size)); ledger.Take(head) == nil {
				open, taken = append(open, head), taken+1
			}
		}
		left := slices.DeleteFunc(slices.Clone(open), func(head uint16) bool {
			if rng.IntN(2) == 0 {
				return false
			}
			ledger.Answer(head, 1)
			return true
		})
		switch rng.IntN(3) {
		case 0: // it dies before the guest sees the answers
			continue
		case 1: // it dies before it has cleared their entries
			ring.publish()
		default:
			ledger.Publish()
		}
		open = left
	}
}

func TestAreaOfTheLastReleaseKeepsItsEntriesAndGainsTheNewParts(t *testing.T) {
	// Two queues of two entries. In the second one, descriptor 1 is in flight.
	stored := wire.Body([]uint64{1, 77, isSet, 0, 0, isSet, 0, 5})
	file, fileErr := unix.MemfdCreate("area", unix.MFD_CLOEXEC)
	defer unix.Close(file)
	_, writeErr := unix.Write(file, stored)
	var area Inflight
	defer area.Close()
	for life := range 2 {
		openErr := area.Open(wire.Inflight{Size: uint64(len(stored)), Queues: 2, QueueSize: 2}, file, volume.NewLimits(nil, 1, 1<<20))
		small, smallErr := area.ForRing(1, &Ring{size: 2})
		_, largeErr := area.ForRing(1, &Ring{size: maxRingSize})
		regions := area.Regions()
		if err := errors.Join(fileErr, writeErr, openErr, smallErr, largeErr, area.Claim(77), area.NoteRegions(make([]wire.Region, 1))); err != nil {
			t.Fatal(err)
		}
		if small.entries[1].Load() != 5 || len(regions) != life {
			t.Errorf("life %d has the entry %d and the regions %v", life, small.entries[1].Load(), regions)
		}
	}
}
