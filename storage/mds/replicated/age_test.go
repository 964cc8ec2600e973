package replicated_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/replicated"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// given is what metadata have given out.
type given struct {
	volume  backend.VolumeID
	epoch   backend.Epoch
	session backend.SessionID
	chunk   backend.ChunkID
}

// giveOut has an MDS create a volume, open pg and allocate a segment of it.
func giveOut(t *testing.T, m *mds.MDS, name string, index backend.SegmentIndex) (g given) {
	t.Helper()
	created, err := m.CreateVolume(t.Context(), backend.VolumeSpec{Name: name, Size: 1 << 30})
	if err != nil {
		t.Fatal(err)
	}
	lease, err := m.OpenVolume(t.Context(), "pg", "gateway", backend.OpenTakeOver)
	if err != nil {
		t.Fatal(err)
	}
	segment, err := m.AllocateSegment(t.Context(), lease.Volume.ID, lease.Epoch, index)
	if err != nil {
		t.Fatal(err)
	}
	return given{created.ID, lease.Epoch, lease.Session, segment.Chunks[0].ID}
}

// TestAnOldCopyOfTheMetadataGivesNoIDTwice puts the same old copy in the place of the metadata again
// and again. The chunkserver has seen later ones each time.
func TestAnOldCopyOfTheMetadataGivesNoIDTwice(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		o := startOne(t)
		m := o.withCopyset()
		if _, err := m.CreateVolume(t.Context(), backend.VolumeSpec{Name: "pg", Size: 4 << 30}); err != nil {
			t.Fatal(err)
		}
		o.stop()
		old := o.copyOfDir()

		report := backend.Report{Server: 1, UUID: "u"}
		hear := func(m *mds.MDS) {
			t.Helper()
			answer, err := m.Heartbeat(t.Context(), report)
			if err != nil {
				t.Fatal(err)
			}
			if answer.Metadata.Behind(report.Metadata) {
				t.Errorf("the MDS goes on as %+v, and the chunkserver knows %+v", answer.Metadata, report.Metadata)
			}
			report.Metadata = answer.Metadata
		}
		seen := map[any]int{}
		for round := range 4 {
			if err := o.start(); err != nil {
				t.Fatal(err)
			}
			m := o.currentMDS()
			hear(m)
			g := giveOut(t, m, "new", 0)
			hear(m)
			for _, id := range []any{g.volume, g.epoch, g.session, g.chunk} {
				if before, twice := seen[id]; twice {
					t.Errorf("round %d gives out %T %v, which round %d had given out", round, id, id, before)
				}
				seen[id] = round
			}
			o.stop()
			o.dir = old
			o.dir = o.copyOfDir()
		}
	})
}

// TestChunksTellOfAnOldCopy: the copy lacks only what came after the last heartbeat, of which the
// chunkserver knows nothing but the chunk that a client has written.
func TestChunksTellOfAnOldCopy(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		o := startOne(t)
		m := o.withCopyset()
		if _, err := m.CreateVolume(t.Context(), backend.VolumeSpec{Name: "pg", Size: 4 << 30}); err != nil {
			t.Fatal(err)
		}
		answer, err := m.Heartbeat(t.Context(), backend.Report{Server: 1, UUID: "u"})
		if err != nil {
			t.Fatal(err)
		}
		o.stop()
		old := o.copyOfDir()
		if err := o.start(); err != nil {
			t.Fatal(err)
		}
		before := giveOut(t, o.currentMDS(), "new", 0)
		o.stop()

		o.dir = old
		if err := o.start(); err != nil {
			t.Fatal(err)
		}
		m = o.currentMDS()
		report := backend.Report{Server: 1, UUID: "u", Metadata: answer.Metadata, Replicas: []backend.ReplicaStatus{
			{Copyset: 1, State: backend.ReplicaOK, NewestChunk: before.chunk},
		}}
		restores := uint64(0)
		for range 2 { // the second time nothing is new
			if answer, err = m.Heartbeat(t.Context(), report); err != nil {
				t.Fatal(err)
			}
			restores = answer.Metadata.Restores
			if restores != 1 {
				t.Errorf("%d restores, want 1: the copy is older than %v", restores, before.chunk)
			}
		}
		after := giveOut(t, m, "newer", 1)
		if after.chunk <= before.chunk || after.volume <= before.volume || after.epoch <= before.epoch || after.session <= before.session {
			t.Errorf("gives out %+v, after %+v", after, before)
		}
	})
}

// TestAnOldCopyThatHasChangedSinceIsNoticed: it has made more changes than it lacks, before the chunkserver
// comes.
func TestAnOldCopyThatHasChangedSinceIsNoticed(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		o := startOne(t)
		m := o.withCopyset()
		if _, err := m.CreateVolume(t.Context(), backend.VolumeSpec{Name: "pg", Size: 4 << 30}); err != nil {
			t.Fatal(err)
		}
		o.stop()
		old := o.copyOfDir()
		if err := o.start(); err != nil {
			t.Fatal(err)
		}
		m = o.currentMDS()
		before := giveOut(t, m, "lost", 0)
		report := backend.Report{Server: 1, UUID: "u"}
		answer, err := m.Heartbeat(t.Context(), report)
		if err != nil {
			t.Fatal(err)
		}
		report.Metadata = answer.Metadata
		o.stop()

		o.dir = old
		unreachable := errors.New("it is down")
		o.survey = func(context.Context, backend.ServerID) (backend.Report, error) { return backend.Report{}, unreachable }
		if err := o.start(); err != nil {
			t.Fatal(err)
		}
		m = o.currentMDS()
		if _, err := m.CreateVolume(t.Context(), backend.VolumeSpec{Name: "new", Size: 1 << 30}); !errors.Is(err, backend.ErrUnreachable) {
			t.Errorf("creates a volume before a chunkserver has answered: %v", err)
		}
		version := uint64(0)
		for range 100 { // what needs no id goes on
			if version, err = m.PutRecord(t.Context(), "k", nil, version); err != nil {
				t.Fatal(err)
			}
		}
		if answer, err = m.Heartbeat(t.Context(), report); err != nil {
			t.Fatal(err)
		}
		if answer.Metadata.Restores != 1 {
			t.Errorf("goes on as %+v; the chunkserver knows %+v", answer.Metadata, report.Metadata)
		}
		report.Metadata = answer.Metadata
		if answer, err = m.Heartbeat(t.Context(), report); err != nil || answer.Metadata.Restores != 1 {
			t.Errorf("the next report: %+v, %v", answer.Metadata, err)
		}
		after := giveOut(t, m, "new", 0)
		if after.chunk <= before.chunk || after.volume <= before.volume || after.epoch <= before.epoch || after.session <= before.session {
			t.Errorf("gives out %+v, after %+v", after, before)
		}
	})
}

// TestAnOldCopyThatNobodyNotices: the copy lacks only an open, of which no chunkserver has heard. Two
// gateways must not have the same epoch.
func TestAnOldCopyThatNobodyNotices(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		o := startOne(t)
		m := o.withCopyset()
		if _, err := m.CreateVolume(t.Context(), backend.VolumeSpec{Name: "pg", Size: 4 << 30}); err != nil {
			t.Fatal(err)
		}
		o.stop()
		old := o.copyOfDir()
		seen := map[any]bool{}
		for range 2 {
			if err := o.start(); err != nil {
				t.Fatal(err)
			}
			for range 3 {
				lease, err := o.currentMDS().OpenVolume(t.Context(), "pg", "gateway", backend.OpenTakeOver)
				if err != nil {
					t.Fatal(err)
				}
				if seen[lease.Epoch] || seen[lease.Session] {
					t.Errorf("epoch %d or session %d is given out twice", lease.Epoch, lease.Session)
				}
				seen[lease.Epoch], seen[lease.Session] = true, true
			}
			o.stop()
			o.dir = old
		}
	})
}

// TestMetadataThatAreNewerAreNoOldCopy: chunkservers are behind after each change.
func TestMetadataThatAreNewerAreNoOldCopy(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		o := startOne(t)
		m := o.withCopyset()
		var before backend.Instructions
		for i, name := range []string{"a", "b", "c"} {
			if _, err := m.CreateVolume(t.Context(), backend.VolumeSpec{Name: name, Size: 1 << 30}); err != nil {
				t.Fatal(err)
			}
			answer, err := m.Heartbeat(t.Context(), backend.Report{Server: 1, UUID: "u", Metadata: before.Metadata})
			if err != nil {
				t.Fatal(err)
			}
			if p := answer.Metadata; p.Restores != 0 || p.History == "" || i > 0 && !before.Metadata.Behind(p) {
				t.Errorf("after %s the metadata are at %+v, before at %+v", name, p, before.Metadata)
			}
			before = answer
		}
	})
}

// TestAMemberThatKnowsMoreDoesNotJoinTheOthers: old copies of two of three directories have gone on without
// the third. Its changes and theirs do not go together, and somebody has to choose.
func TestAMemberThatKnowsMoreDoesNotJoinTheOthers(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startGroup(t, 3)
		old := t.TempDir()
		for i, o := range g {
			o.stop()
			if err := os.CopyFS(filepath.Join(old, fmt.Sprint(i)), os.DirFS(o.dir)); err != nil {
				t.Fatal(err)
			}
		}
		for _, o := range g {
			if err := o.start(); err != nil {
				t.Fatal(err)
			}
		}
		for i := range 50 {
			if err := put(t.Context(), g.leader().store(), fmt.Sprint("zzlost", i), "v"); err != nil {
				t.Fatal(err)
			}
		}
		for _, o := range g {
			eventually(t, "all have everything", func() bool { return o.who().GetApplied() == g.leader().who().GetApplied() })
		}
		for i, o := range g {
			o.stop()
			if i > 0 {
				o.dir = filepath.Join(old, fmt.Sprint(i))
			}
		}
		intact, others := g[0], g[1:]
		for _, o := range others {
			if err := o.start(); err != nil {
				t.Fatal(err)
			}
		}
		if err := put(t.Context(), others.leader().store(), "zznew", "v"); err != nil {
			t.Fatal(err)
		}
		// The chunkservers tell them that they are old.
		if err := others.leader().store().Update(t.Context(), func(tx store.Txn) error { return store.SkipIDs(tx, 1, 0, 1) }); err != nil {
			t.Fatal(err)
		}
		if err := intact.start(); !errors.Is(err, backend.ErrInvalid) || !strings.Contains(fmt.Sprint(err), "mds restore "+intact.dir) {
			t.Errorf("the third starts: %v", err)
		}
		if got := get(t, others.leader().store(), "zznew"); got != "v" {
			t.Errorf("zznew is %q", got)
		}
		s := intact.openAlone()
		defer s.Close()
		err := s.View(t.Context(), func(tx store.Txn) error {
			b, err := tx.Get([]byte("zzlost49"))
			if string(b) != "v" {
				t.Errorf("the third has lost its metadata: zzlost49 is %q", b)
			}
			return err
		})
		if err != nil {
			t.Error(err)
		}
	})
}

// TestALogThatIsOlderThanTheMetadata: entries that the file seems to have would be skipped.
func TestALogThatIsOlderThanTheMetadata(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		o := startOne(t)
		o.store()
		o.stop()
		old := filepath.Join(t.TempDir(), "log")
		if err := os.CopyFS(old, os.DirFS(filepath.Join(o.dir, replicated.LogName))); err != nil {
			t.Fatal(err)
		}
		if err := o.start(); err != nil {
			t.Fatal(err)
		}
		for i := range 20 {
			if err := put(t.Context(), o.store(), fmt.Sprint("zz", i), "v"); err != nil {
				t.Fatal(err)
			}
		}
		o.stop()
		if err := errors.Join(os.RemoveAll(filepath.Join(o.dir, replicated.LogName)), os.Rename(old, filepath.Join(o.dir, replicated.LogName))); err != nil {
			t.Fatal(err)
		}
		if err := o.start(); !errors.Is(err, backend.ErrInvalid) {
			t.Errorf("starts: %v", err)
		}
	})
}

// TestMetadataThatAreOlderThanTheLog: the log was cut, so that no entry shows what the file lacks. If such a
// member led, the others would find that they differ from it, and copy its file.
func TestMetadataThatAreOlderThanTheLog(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		o := startOne(t)
		o.store()
		old := filepath.Join(t.TempDir(), "old")
		if err := errors.Join(o.member.CopyState(old), put(t.Context(), o.store(), "zz", "v"), o.member.CutLog()); err != nil {
			t.Fatal(err)
		}
		o.stop()
		if err := os.Rename(old, filepath.Join(o.dir, replicated.FileName)); err != nil {
			t.Fatal(err)
		}
		if err := o.start(); !errors.Is(err, backend.ErrInvalid) {
			t.Errorf("starts: %v", err)
		}
	})
}
