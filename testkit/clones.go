package testkit

import (
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

// TestClones tests a backend that has backend.Clones, backend.Layers and backend.Snapshots.
func TestClones(t *testing.T, with WithBackend) {
	runWhole(t, with, func(has backend.Traits) bool { return has.Clones != nil && has.Layers != nil && has.Snapshots != nil }, []wholeCase{
		{"CloneHasOnlyWhatItChanges", (*wholeTest).cloneHasItsChanges},
		{"SourceOutlivesItsRemoval", (*wholeTest).sourceOutlivesRemoval},
		{"BadClonesAreRefused", (*wholeTest).badClones},
		{"DetachNeedsTheNewestEpoch", (*wholeTest).detachSource},
		{"BackupRecordLastsUntilDetach", (*wholeTest).cloneOfBackup},
	})
}

// clone makes the volume "v", whose first block has ones, and its clone "c". It returns the snapshot between them.
func (t *wholeTest) clone() backend.VolumeInfo {
	t.Helper()
	t.write(t.create("v"), 0, 1)
	s := t.snapshot("v@a")
	c, err := t.Clones.CloneVolume(t.Context(), s.ID, "c")
	t.is("clone", err, nil)
	if c.Size != s.Size || c.Geometry != s.Geometry || c.Source != s.ID || c.SourceName != s.Name || !c.Cloned {
		t.Fatalf("the clone of %+v is %+v", s, c)
	}
	return s
}

// source is a view of a snapshot without a lease.
func (t *wholeTest) source(id backend.VolumeID) view {
	t.Helper()
	info, err := t.Clones.Source(t.Context(), id)
	t.is("source", err, nil)
	return t.viewOf(backend.Lease{Volume: info, Epoch: info.Epoch})
}

func (t *wholeTest) cloneHasItsChanges() {
	s := t.clone()
	c := t.open("c")
	t.write(c, 1, 2)
	t.changed(c, 0, 1)
	t.shows(c, 0, 2)
	t.shows(t.source(s.ID), 1, 0)
}

func (t *wholeTest) sourceOutlivesRemoval() {
	s := t.clone()
	t.is("remove", errorOnly(t.Snapshots.RemoveSnapshot(t.Context(), s.Name)), nil)
	t.lists("v")
	t.shows(t.source(s.ID), 1, 0)
}

func (t *wholeTest) badClones() {
	s := t.clone()
	volume, version := s.ID.Split()
	t.is("a name that is taken", errorOnly(t.Clones.CloneVolume(t.Context(), s.ID, "v")), backend.ErrExists)
	t.is("a missing snapshot", errorOnly(t.Clones.CloneVolume(t.Context(), volume.At(version+5), "d")), backend.ErrNotFound)
	t.is("a missing source", errorOnly(t.Clones.Source(t.Context(), volume.At(version+5))), backend.ErrNotFound)
}

func (t *wholeTest) detachSource() {
	t.clone()
	old := t.open("c")
	mustClose(t.T, t.meta, old.Lease)
	c := t.open("c")
	t.is("under the old epoch", t.Clones.DetachSource(t.Context(), c.Volume.ID, old.Epoch), backend.ErrStaleEpoch)
	for range 2 {
		t.is("detach", t.Clones.DetachSource(t.Context(), c.Volume.ID, c.Epoch), nil)
	}
	if info, err := t.meta.Volume(t.Context(), "c"); err != nil || info.Source != 0 || !info.Cloned {
		t.Errorf("the detached clone is %+v, %v", info, err)
	}
}

func (t *wholeTest) cloneOfBackup() {
	t.create("v") // so that a cluster has leaders
	info, err := t.Clones.CloneBackup(t.Context(), metaSpec("c", 2), "v/1", []byte("access"))
	if err != nil || info.Source != backend.FromBackup || info.SourceName != "v/1" {
		t.Fatalf("the clone is %+v, %v", info, err)
	}
	key := backend.BackupRecord(info.ID)
	if record, err := t.meta.Record(t.Context(), key); err != nil || string(record.Data) != "access" {
		t.Errorf("its record is %+v, %v", record, err)
	}
	t.is("detach", t.Clones.DetachSource(t.Context(), info.ID, t.open("c").Epoch), nil)
	t.is("its record afterwards", errorOnly(t.meta.Record(t.Context(), key)), backend.ErrNotFound)
}
