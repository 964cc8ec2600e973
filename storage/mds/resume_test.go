package mds_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// restoredMDS is an MDS whose metadata are an older copy: they know the volume pg, of 4 GiB, with its
// first segment, as somebody had it open.
func restoredMDS(t *testing.T) (*mds.MDS, backend.Lease) {
	t.Helper()
	db := store.NewMemory()
	m := newMDS(t, db, mds.Options{Log: quiet})
	if _, err := m.CreateVolume(t.Context(), backend.VolumeSpec{Name: "pg", Size: 4 << 30}); err != nil {
		t.Fatal(err)
	}
	before, err := m.OpenVolume(t.Context(), "pg", "before", backend.OpenExclusive)
	if err == nil {
		_, err = m.AllocateSegment(t.Context(), before.Volume.ID, before.Epoch, 0)
	}
	if err == nil {
		err = db.Update(t.Context(), func(tx store.Txn) error {
			_, err := store.FenceVolumes(tx, 1, 1)
			return errors.Join(err, store.SkipIDs(tx, 1, 0, 1))
		})
	}
	if err != nil {
		t.Fatal(err)
	}
	return m, before
}

// newerSegment is one that was allocated after the copy was made.
func newerSegment(m *mds.MDS, like backend.Segment, index backend.SegmentIndex) backend.Segment {
	s := backend.Segment{Index: index, Chunks: slices.Clone(like.Chunks)}
	for i := range s.Chunks {
		s.Chunks[i].ID += backend.ChunkID(len(s.Chunks)) * backend.ChunkID(index)
	}
	return s
}

// TestAnOpenOutlivesARestore: the gateway goes on, with what was allocated since.
func TestAnOpenOutlivesARestore(t *testing.T) {
	m, before := restoredMDS(t)
	id, epoch := before.Volume.ID, before.Epoch+3 // the copy is three opens old
	known, err := m.Segments(t.Context(), id)
	if err != nil || len(known) != 1 {
		t.Fatalf("segments %v, %v", known, err)
	}
	open := backend.Open{Volume: id, Epoch: epoch}
	renew := func(o backend.Open) backend.VolumeUpdate {
		t.Helper()
		o.Mark = 0
		updates, err := m.Renew(t.Context(), []backend.Open{o})
		if err != nil || len(updates) != 1 {
			t.Fatalf("updates %+v, %v", updates, err)
		}
		return updates[0]
	}
	if u := renew(open); !u.Resume {
		t.Errorf("update %+v, want it to ask for what it lacks", u)
	}
	if _, err := m.AllocateSegment(t.Context(), id, epoch, 2); !errors.Is(err, backend.ErrUnreachable) {
		t.Errorf("allocate before the open has resumed: %v, want a reason to try again", err)
	}
	newer := newerSegment(m, known[0], 1)
	r := backend.Resumption{Volume: id, Epoch: epoch, Owner: "now", Size: 5 << 30}
	for _, more := range []bool{true, false, false} { // an answer was lost
		r.Segments, r.More = nil, more
		if more {
			r.Segments = []backend.Segment{newer}
		}
		if err := m.ResumeVolume(t.Context(), r); err != nil {
			t.Fatal(err)
		}
	}
	if u := renew(open); u.Lost || u.Resume || u.Volume.Size != 5<<30 || u.Volume.Owner != "now" {
		t.Errorf("update %+v, want it to be open, as large as it was", u)
	}
	if all, err := m.Segments(t.Context(), id); err != nil || len(all) != 2 || !slices.Equal(all[1].Chunks, newer.Chunks) {
		t.Errorf("segments %v, %v", all, err)
	}
	if s, err := m.AllocateSegment(t.Context(), id, epoch, 2); err != nil || s.Chunks[0].ID < newer.Chunks[0].ID+1<<20 {
		t.Errorf("allocated %v, %v: such an id may have been given out before the restore", s, err)
	}

	// Opens before that one are over, and the next one is later than any that there may have been.
	if u := renew(backend.Open{Volume: id, Epoch: epoch - 1}); !u.Lost || u.Resume {
		t.Errorf("an earlier open gets %+v", u)
	}
	stale := r
	stale.Epoch--
	if err := m.ResumeVolume(t.Context(), stale); !errors.Is(err, backend.ErrStaleEpoch) {
		t.Errorf("an earlier open resumes: %v", err)
	}
	next, err := m.OpenVolume(t.Context(), "pg", "next", backend.OpenTakeOver)
	if err != nil || next.Epoch < before.Epoch+1<<20 || !next.Taken {
		t.Errorf("next open %+v, %v", next, err)
	}
	if err := m.ResumeVolume(t.Context(), r); !errors.Is(err, backend.ErrStaleEpoch) {
		t.Errorf("it resumes again, after the next open: %v", err)
	}
}

// TestNobodyResumesWhatIsNotTheirs: segments are taken only if they may be newer than the copy.
func TestNobodyResumesWhatIsNotTheirs(t *testing.T) {
	m, before := restoredMDS(t)
	known, err := m.Segments(t.Context(), before.Volume.ID)
	if err != nil {
		t.Fatal(err)
	}
	good := newerSegment(m, known[0], 1)
	short := backend.Segment{Index: 1, Chunks: good.Chunks[1:]}
	never := newerSegment(m, known[0], 1)
	never.Chunks[0].ID = 1 << 60
	for name, c := range map[string]struct {
		segment backend.Segment
		want    error
	}{
		"chunks of another segment": {backend.Segment{Index: 1, Chunks: known[0].Chunks}, backend.ErrInvalid},
		"too few chunks":            {short, backend.ErrInvalid},
		"a chunk never given out":   {never, backend.ErrInvalid},
		"another segment 0":         {backend.Segment{Index: 0, Chunks: good.Chunks}, backend.ErrConflict},
	} {
		r := backend.Resumption{Volume: before.Volume.ID, Epoch: before.Epoch, Owner: "before", Segments: []backend.Segment{c.segment}, More: true}
		if err := m.ResumeVolume(t.Context(), r); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
	if all, err := m.Segments(t.Context(), before.Volume.ID); err != nil || len(all) != 1 {
		t.Errorf("segments %v, %v", all, err)
	}
}

// A rollback that the copy has as under way may have ended long ago.
func TestRestoreBringsNoTaskBack(t *testing.T) {
	db := store.NewMemory()
	m := newMDS(t, db, mds.Options{Log: quiet})
	for _, key := range []string{"iscsi/target/a", backend.TaskRecords + "1", backend.TaskRecords + "2"} {
		if _, err := m.PutRecord(t.Context(), key, []byte("{}"), 0); err != nil {
			t.Fatal(err)
		}
	}
	if err := db.Update(t.Context(), func(tx store.Txn) error { return store.SkipIDs(tx, 1, 0, 1) }); err != nil {
		t.Fatal(err)
	}
	if left, err := m.Records(t.Context(), ""); err != nil || len(left) != 1 || left[0].Key != "iscsi/target/a" {
		t.Errorf("left are %v, %v", left, err)
	}
}

func TestAnOpenTakesItsVolumeOutOfARestoredRecycleBin(t *testing.T) {
	db := store.NewMemory()
	m := newMDS(t, db, mds.Options{Log: quiet})
	var ids []backend.VolumeID
	for range 2 {
		v, err := m.CreateVolume(t.Context(), backend.VolumeSpec{Name: "pg", Size: 1 << 30})
		if err == nil {
			_, err = m.RemoveVolume(t.Context(), "pg")
		}
		if err != nil {
			t.Fatal(err)
		}
		ids = append(ids, v.ID)
	}
	if err := db.Update(t.Context(), func(tx store.Txn) error {
		_, err := store.FenceVolumes(tx, 1, 1)
		return errors.Join(err, store.SkipIDs(tx, 1, 0, 1))
	}); err != nil {
		t.Fatal(err)
	}
	for i, name := range []string{"pg", fmt.Sprintf("recovered-%d", uint64(ids[1]))} {
		if err := m.ResumeVolume(t.Context(), backend.Resumption{Volume: ids[i], Epoch: 7, Owner: "now"}); err != nil {
			t.Fatal(err)
		}
		if v, err := m.Volume(t.Context(), name); err != nil || v.ID != ids[i] || v.Owner != "now" {
			t.Errorf("%s: %+v, %v", name, v, err)
		}
	}
}
