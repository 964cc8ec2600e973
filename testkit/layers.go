package testkit

import (
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

// TestLayers tests a backend that has backend.Layers and backend.Snapshots.
func TestLayers(t *testing.T, with WithBackend) {
	runWhole(t, with, func(has backend.Traits) bool { return has.Layers != nil && has.Snapshots != nil }, []wholeCase{
		{"ChangesAreWhatWasWrittenOrFreedSince", (*wholeTest).changesSince},
		{"RemovedSnapshotIsNoBaseline", (*wholeTest).changesSinceRemoved},
	})
}

// changed checks which blocks of a view have changed since a version.
func (t *wholeTest) changed(v view, since uint32, want ...int64) {
	t.Helper()
	var extents []backend.Extent
	var err error
	t.eventually("a leader that serves", func() bool {
		extents, err = t.Layers.Changes(t.Context(), v.Volume.ID, since, v.chunk)
		return !leaderless(err)
	})
	t.is("changes", err, nil)
	var blocks []int64
	end := int64(0)
	for _, e := range extents {
		for at := end; at < end+e.Length && !e.Hole; at += wholeBlock {
			blocks = append(blocks, at/wholeBlock)
		}
		end += e.Length
	}
	if end != v.chunk.Size || !slices.Equal(blocks, want) {
		t.Errorf("%s since version %d: blocks %v in %d bytes, want %v in %d", v.Volume.Name, since, blocks, end, want, v.chunk.Size)
	}
}

func (t *wholeTest) changesSince() {
	v := t.create("v")
	t.write(v, 0, 1)
	t.write(v, 5, 1)
	_, a := t.snapshot("v@a").ID.Split()
	t.changed(v, a)
	t.write(v, 2, 2)
	_, b := t.snapshot("v@b").ID.Split()
	t.is("trim", t.do(v, t.op(v, backend.OpTrim, 5, 0)), nil)
	t.changed(v, a, 2, 5)
	t.changed(v, b, 5)
	t.changed(t.open("v@b"), a, 2)
}

func (t *wholeTest) changesSinceRemoved() {
	v := t.create("v")
	t.write(v, 0, 1)
	_, a := t.snapshot("v@a").ID.Split()
	t.write(v, 1, 2)
	t.is("remove", errorOnly(t.Snapshots.RemoveSnapshot(t.Context(), "v@a")), nil)
	var err error
	t.eventually("the chunks to hear of the removal", func() bool {
		_, err = t.Layers.Changes(t.Context(), v.Volume.ID, a, v.chunk)
		return err != nil && !leaderless(err)
	})
	t.is("changes", err, backend.ErrInvalid)
}
