package mds_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// keeper is the chunks that chunkservers have.
type keeper struct {
	mu      sync.Mutex
	chunks  []backend.OwnedChunk
	fenced  map[backend.VolumeID]backend.Epoch
	deleted []backend.VolumeID
}

func (k *keeper) FindDeleted(_ context.Context, _ backend.CopysetID, ids []backend.VolumeID) ([]backend.VolumeID, error) {
	return slices.DeleteFunc(ids, func(id backend.VolumeID) bool { return !slices.Contains(k.deleted, id) }), nil
}

func (k *keeper) List(_ context.Context, copyset backend.CopysetID, after, upTo backend.ChunkID) (found []backend.OwnedChunk, _ error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, c := range k.chunks {
		if c.Copyset == copyset && c.ID > after && c.ID <= upTo {
			found = append(found, c)
		}
	}
	return found, nil
}

func (k *keeper) Usage(_ context.Context, chunks []backend.ChunkRef) (int64, error) {
	return int64(len(chunks)) * 4096, nil
}

func (k *keeper) DeleteBefore(_ context.Context, volume backend.VolumeID, epoch backend.Epoch, chunks []backend.ChunkRef) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.fenced[volume] = epoch
	k.chunks = slices.DeleteFunc(k.chunks, func(c backend.OwnedChunk) bool { return slices.Contains(chunks, c.ChunkRef) })
	return nil
}

// TestWhatIsNewerThanARestoreIsKeptUntilItIsAccepted, and removed volumes, too.
func TestWhatIsNewerThanARestoreIsKeptUntilItIsAccepted(t *testing.T) {
	db, chunks := store.NewMemory(), &keeper{fenced: map[backend.VolumeID]backend.Epoch{}}
	m := newMDS(t, db, mds.Options{Log: quiet, Cluster: &cluster.Options{}, Chunks: chunks})
	if r, err := m.Restore(t.Context()); err != nil || !r.At.IsZero() {
		t.Errorf("before a restore: %+v, %v", r, err)
	}
	if _, err := m.Register(t.Context(), backend.ServerInfo{UUID: "u", Address: "h:1", PeerAddress: "h:2"}); err != nil {
		t.Fatal(err)
	}
	if err := m.CreateCopysets(t.Context(), 1, 1); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"pg", "removed"} {
		if _, err := m.CreateVolume(t.Context(), backend.VolumeSpec{Name: name, Size: 4 << 30}); err != nil {
			t.Fatal(err)
		}
	}
	lease, err := m.OpenVolume(t.Context(), "pg", "gw", backend.OpenExclusive)
	if err != nil {
		t.Fatal(err)
	}
	known, err := m.AllocateSegment(t.Context(), lease.Volume.ID, lease.Epoch, 0)
	if err != nil {
		t.Fatal(err)
	}
	removed, err := m.RemoveVolume(t.Context(), "removed")
	if err != nil {
		t.Fatal(err)
	}
	pg, unknown := lease.Volume.ID, lease.Volume.ID+10
	last := known.Chunks[len(known.Chunks)-1]
	for i, volume := range []backend.VolumeID{pg, unknown, unknown} {
		newer := last
		newer.ID += backend.ChunkID(i + 1)
		chunks.chunks = append(chunks.chunks, backend.OwnedChunk{ChunkRef: newer, Volume: volume})
	}
	for _, c := range known.Chunks {
		chunks.chunks = append(chunks.chunks, backend.OwnedChunk{ChunkRef: c, Volume: pg})
	}
	err = db.Update(t.Context(), func(tx store.Txn) error {
		_, err := store.FenceVolumes(tx, 1, 1)
		return errors.Join(err, store.SkipIDs(tx, 1, 5e9, 9e9))
	})
	if err != nil {
		t.Fatal(err)
	}

	purge := func() error { _, err := m.PurgeVolume(t.Context(), removed.ID); return err }
	if err := purge(); !errors.Is(err, backend.ErrBusy) {
		t.Errorf("purge before the restore is accepted: %v", err)
	}
	r, err := m.Restore(t.Context())
	want := []backend.NewerChunks{{Volume: pg, Name: "pg", Chunks: 1, Bytes: 4096}, {Volume: unknown, Chunks: 2, Bytes: 8192}}
	if err != nil || r.At.Unix() != 9 || r.BackupAt.Unix() != 5 || !slices.Equal(r.Newer, want) {
		t.Errorf("restore %+v, %v, want %+v", r, err, want)
	}
	if err := m.AcceptRestore(t.Context()); !errors.Is(err, backend.ErrBusy) || len(chunks.chunks) != len(known.Chunks)+3 {
		t.Errorf("with nothing given up: %v, and %d chunks are left", err, len(chunks.chunks))
	}
	if err := m.AcceptRestoreGivingUp(t.Context(), []backend.VolumeID{pg}); !errors.Is(err, backend.ErrBusy) || len(chunks.chunks) != len(known.Chunks)+2 {
		t.Errorf("with one of two volumes given up: %v, and %d chunks are left", err, len(chunks.chunks))
	} else if !strings.Contains(err.Error(), "of pg is now freed") {
		t.Errorf("the refusal does not say what was freed: %v", err)
	}
	for range 2 { // the first answer was lost
		if err := m.AcceptRestoreGivingUp(t.Context(), []backend.VolumeID{unknown}); err != nil {
			t.Fatal(err)
		}
	}
	if len(chunks.chunks) != len(known.Chunks) {
		t.Errorf("%d chunks are left, want the %d that a segment has", len(chunks.chunks), len(known.Chunks))
	}
	// Whoever had the volume open, and has not said so, may still use the chunks that are gone.
	next, err := m.OpenVolume(t.Context(), "pg", "next", backend.OpenExclusive)
	if fence := chunks.fenced[pg]; err != nil || fence <= lease.Epoch+1<<20 || next.Epoch <= fence {
		t.Errorf("opens before epoch %d were fenced, and the next one has %d, %v", fence, next.Epoch, err)
	}
	if err := m.ResumeVolume(t.Context(), backend.Resumption{Volume: pg, Epoch: lease.Epoch + 1, Owner: "gw"}); !errors.Is(err, backend.ErrStaleEpoch) {
		t.Errorf("an open resumes after its chunks are gone: %v", err)
	}
	if err := purge(); err != nil {
		t.Errorf("purge after the restore is accepted: %v", err)
	}
}

// TestAVolumeThatAnOldCopyKnowsInPartIsNotOpened: what was written for the first time since would read as
// zeros. Nobody has chosen that, as he does who restores a backup.
func TestAVolumeThatAnOldCopyKnowsInPartIsNotOpened(t *testing.T) {
	for name, backupAt := range map[string]int64{"an old copy": 0, "a backup": 5e9} {
		t.Run(name, func(t *testing.T) {
			db, chunks := store.NewMemory(), &keeper{fenced: map[backend.VolumeID]backend.Epoch{}}
			m := newMDS(t, db, mds.Options{Log: quiet, Cluster: &cluster.Options{}, Chunks: chunks})
			if _, err := m.Register(t.Context(), backend.ServerInfo{UUID: "u", Address: "h:1", PeerAddress: "h:2"}); err != nil {
				t.Fatal(err)
			}
			if err := m.CreateCopysets(t.Context(), 1, 1); err != nil {
				t.Fatal(err)
			}
			for _, name := range []string{"whole", "part"} {
				if _, err := m.CreateVolume(t.Context(), backend.VolumeSpec{Name: name, Size: 4 << 30}); err != nil {
					t.Fatal(err)
				}
			}
			part, err := m.Volume(t.Context(), "part")
			if err != nil {
				t.Fatal(err)
			}
			chunks.chunks = []backend.OwnedChunk{{ChunkRef: backend.ChunkRef{ID: 1, Copyset: 1, Size: 16 << 20}, Volume: part.ID}}
			err = db.Update(t.Context(), func(tx store.Txn) error {
				_, err := store.FenceVolumes(tx, 1, 1)
				return errors.Join(err, store.SkipIDs(tx, 1, backupAt, 9e9))
			})
			if err != nil {
				t.Fatal(err)
			}
			open := func(volume string) error {
				_, err := m.OpenVolume(t.Context(), volume, "gw", backend.OpenTakeOver)
				return err
			}
			use := func(volume string) error { // a segment that is not known
				v, err := m.Volume(t.Context(), volume)
				if err != nil {
					t.Fatal(err)
				}
				_, read := m.Segment(t.Context(), v.ID, 1)
				_, write := m.AllocateSegment(t.Context(), v.ID, v.Epoch, 1)
				if errors.Is(read, backend.ErrNotFound) != (write == nil) {
					t.Errorf("%s: reads get %v, and writes %v", volume, read, write)
				}
				return write
			}
			if err := open("whole"); err != nil {
				t.Errorf("a volume without newer chunks: %v", err)
			}
			if err := open("part"); errors.Is(err, backend.ErrIO) != (backupAt == 0) {
				t.Errorf("a volume with newer chunks: %v", err)
			}
			if err := use("part"); !errors.Is(err, backend.ErrIO) && backupAt != 0 {
				t.Errorf("what may have been written after the backup: %v", err)
			}
			if err := use("whole"); err != nil {
				t.Errorf("a new part of a volume without newer chunks: %v", err)
			}
			if err := m.AcceptRestoreGivingUp(t.Context(), []backend.VolumeID{part.ID}); err != nil {
				t.Fatal(err)
			}
			if err := open("part"); err != nil {
				t.Errorf("after the loss was accepted: %v", err)
			}
			if err := use("part"); err != nil {
				t.Errorf("a new part after the loss was accepted: %v", err)
			}
		})
	}
}
