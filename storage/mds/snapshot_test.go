package mds_test

import (
	"errors"
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// TestSnapshotsWhoseCreatorDiedHaveNeverBeen: only the version stays, as writes may be under it.
func TestSnapshotsWhoseCreatorDiedHaveNeverBeen(t *testing.T) {
	db := store.NewMemory()
	m := newMDS(t, db, mds.Options{})
	v, err := m.CreateVolume(t.Context(), backend.VolumeSpec{Name: "v", Size: 1 << 30})
	if err != nil {
		t.Fatal(err)
	}
	done, err := m.BeginSnapshots(t.Context(), []string{"v@done"})
	if err != nil {
		t.Fatal(err)
	}
	if err := m.FinishSnapshots(t.Context(), []backend.VolumeID{done[0].ID}); err != nil {
		t.Fatal(err)
	}
	if _, err := m.BeginSnapshots(t.Context(), []string{"v@half"}); err != nil {
		t.Fatal(err)
	}
	if _, err := m.Snapshot(t.Context(), "v@half"); !errors.Is(err, backend.ErrNotFound) {
		t.Errorf("an unfinished snapshot is found: %v", err)
	}
	if err := m.ForgetUnfinished(t.Context()); err != nil {
		t.Fatal(err)
	}
	versions, err := m.Versions(t.Context())
	if got := versions[v.ID]; err != nil || got.Head != 3 || !slices.Equal(got.Snapshots, []uint32{1}) {
		t.Errorf("versions %+v, %v", got, err)
	}
	// Metadata with snapshots are not those of a cluster, and never become so.
	err = db.Update(t.Context(), func(tx store.Txn) error { return store.ClaimForCluster(tx) })
	if !errors.Is(err, backend.ErrInvalid) {
		t.Errorf("a cluster takes them: %v", err)
	}
}
