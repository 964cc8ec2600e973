package testkit

import (
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

// TestSnapshots tests a backend that has backend.Snapshots.
func TestSnapshots(t *testing.T, with WithBackend) {
	runWhole(t, with, func(has backend.Traits) bool { return has.Snapshots != nil }, []wholeCase{
		{"EachKeepsItsMoment", (*wholeTest).snapshotsKeepTheirMoments},
		{"ListIsOldestFirst", (*wholeTest).snapshotsAreListed},
		{"BadNameMakesNoneOfAGroup", (*wholeTest).snapshotsAreAllOrNone},
		{"OpenOneStays", (*wholeTest).openSnapshotStays},
		{"RollbackKeepsOtherOpensOut", (*wholeTest).rollbackKeepsOthersOut},
	})
}

func (t *wholeTest) snapshotsKeepTheirMoments() {
	v := t.create("v")
	t.write(v, 0, 1)
	t.snapshot("v@a")
	t.write(v, 0, 2)
	t.write(v, 1, 2)
	t.snapshot("v@b")
	t.is("trim", t.do(v, t.op(v, backend.OpTrim, 0, 0)), nil)
	a, b := t.open("v@a"), t.open("v@b")
	t.shows(a, 1, 0)
	mustClose(t.T, t.meta, a.Lease)
	t.is("remove", errorOnly(t.Snapshots.RemoveSnapshot(t.Context(), "v@a")), nil)
	t.shows(b, 2, 2)
	t.shows(v, 0, 2)
}

func (t *wholeTest) lists(volume string, want ...string) {
	t.Helper()
	all, err := t.Snapshots.ListSnapshots(t.Context(), volume)
	t.is("list", err, nil)
	var names []string
	for _, s := range all {
		names = append(names, s.Name)
		if s.State != backend.VolumeSnapshot {
			t.Errorf("%s has the state %q", s.Name, s.State)
		}
	}
	if !slices.Equal(names, want) {
		t.Errorf("snapshots of %q: %q, want %q", volume, names, want)
	}
}

func (t *wholeTest) snapshotsAreListed() {
	t.create("v")
	t.create("w")
	t.snapshot("v@z")
	t.is("create a group", errorOnly(t.Snapshots.CreateSnapshots(t.Context(), []string{"v@a", "w@a"})), nil)
	t.lists("v", "v@z", "v@a")
	t.lists("", "v@z", "v@a", "w@a")
	t.is("remove", errorOnly(t.Snapshots.RemoveSnapshot(t.Context(), "v@z")), nil)
	t.is("remove again", errorOnly(t.Snapshots.RemoveSnapshot(t.Context(), "v@z")), backend.ErrNotFound)
	t.lists("v", "v@a")
}

func (t *wholeTest) snapshotsAreAllOrNone() {
	t.create("v")
	t.create("w")
	t.snapshot("w@a")
	t.is("a name that is taken", errorOnly(t.Snapshots.CreateSnapshots(t.Context(), []string{"v@a", "w@a"})), backend.ErrExists)
	t.is("a missing volume", errorOnly(t.Snapshots.CreateSnapshots(t.Context(), []string{"v@a", "x@a"})), backend.ErrNotFound)
	t.lists("", "w@a")
}

func (t *wholeTest) openSnapshotStays() {
	v := t.create("v")
	t.snapshot("v@a")
	mustClose(t.T, t.meta, v.Lease)
	first, second := t.open("v@a"), mustOpen(t.T, t.meta, "v@a", "other", backend.OpenExclusive)
	mustClose(t.T, t.meta, first.Lease)
	t.is("remove it", errorOnly(t.Snapshots.RemoveSnapshot(t.Context(), "v@a")), backend.ErrBusy)
	t.is("rename its volume", errorOnly(t.meta.RenameVolume(t.Context(), v.Volume.ID, "w")), backend.ErrBusy)
	mustClose(t.T, t.meta, second)
	t.is("remove it once it is closed", errorOnly(t.Snapshots.RemoveSnapshot(t.Context(), "v@a")), nil)
}

func (t *wholeTest) rollbackKeepsOthersOut() {
	v := t.create("v")
	t.is("begin", t.Snapshots.MarkRollback(t.Context(), v.Volume.ID, v.Epoch, true), nil)
	mustClose(t.T, t.meta, v.Lease)
	t.is("open", errorOnly(t.meta.OpenVolume(t.Context(), "v", "test", backend.OpenExclusive)), backend.ErrBusy)
	again := mustOpen(t.T, t.meta, "v", "test", backend.OpenRollback)
	t.is("end under the old epoch", t.Snapshots.MarkRollback(t.Context(), v.Volume.ID, v.Epoch, false), backend.ErrStaleEpoch)
	t.is("end", t.Snapshots.MarkRollback(t.Context(), v.Volume.ID, again.Epoch, false), nil)
	mustClose(t.T, t.meta, again)
	t.open("v")
}
