package mds

import (
	"context"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/storage/storekey"
)

// observedStore is the store of an MDS. It remembers what transactions have changed, so that nobody needs to read all
// volumes or records to find that. Stored indexes would go stale whenever an older release leads. So it keeps this in
// memory only, and a new MDS reads everything once.
type observedStore struct {
	store.Store
	records *recordJournal
	keys    *storekey.Ring
	// These lists have the volumes that may need attention. In order: those with a snapshot that is not ready, those
	// that are half purged, those near the limit of snapshots, and those whose Versions have changed.
	unready, purging, crowded, reversioned worklist

	bin binIndex
}

// Update implements store.Store. It adds changed volumes to the worklists only after the transaction, when the change
// can be read. It also does so after an error, because the change may have been committed.
func (s *observedStore) Update(ctx context.Context, fn func(store.Txn) error) error {
	observed := &observedTxn{of: s}
	err := s.Store.Update(ctx, func(tx store.Txn) error {
		observed.Txn = tx
		return fn(observed)
	})
	for _, n := range observed.notes {
		n.list.add(n.volume)
	}
	return err
}

// observedTxn has the methods by which package store reports changes.
type observedTxn struct {
	store.Txn
	of    *observedStore
	notes []workNote
}

type workNote struct {
	list   *worklist
	volume backend.VolumeID
}

func (tx *observedTxn) StoreKeys() *storekey.Ring { return tx.of.keys }

func (tx *observedTxn) RecordChanged(key string) {
	if version, err := store.RecordVersions.Last(tx); err == nil {
		tx.of.records.note(version, key)
	}
}

func (tx *observedTxn) SnapshotChanged(s *store.Snapshot) {
	tx.notes = append(tx.notes, workNote{&tx.of.reversioned, s.Volume}, workNote{&tx.of.crowded, s.Volume})
	if !s.Ready() {
		tx.notes = append(tx.notes, workNote{&tx.of.unready, s.Volume})
	}
}

func (tx *observedTxn) VolumeChanged(v *store.Volume) {
	if v.Origin != nil {
		tx.notes = append(tx.notes, workNote{&tx.of.reversioned, v.ID})
	}
	if v.State == store.VolumePurging {
		tx.notes = append(tx.notes, workNote{&tx.of.purging, v.ID})
	}
}

func (tx *observedTxn) BinChanged(v *store.Volume) {
	tx.notes = append(tx.notes, workNote{&tx.of.bin.changed, v.ID})
}
