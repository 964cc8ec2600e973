package mds_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

func TestAllRecordsTogetherHaveABound(t *testing.T) {
	for name, used := range map[string]struct{ records, bytes uint64 }{
		"in bytes":  {5000, backend.MaxRecordBytes - 3}, // keys take room too
		"in number": {backend.MaxRecords - 1, 1 << 20},
	} {
		t.Run(name, func(t *testing.T) {
			db := store.NewMemory()
			m := newMDS(t, db, mds.Options{})
			if warnings, err := m.LimitWarnings(t.Context()); err != nil || len(warnings) != 0 {
				t.Errorf("warnings without records: %q, %v", warnings, err)
			}
			err := db.Update(t.Context(), func(tx store.Txn) error { // as if there were so many
				return tx.Put([]byte("mrecords"), binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, used.records), used.bytes))
			})
			if err != nil {
				t.Fatal(err)
			}
			if warnings, err := m.LimitWarnings(t.Context()); err != nil || len(warnings) != 1 {
				t.Errorf("warnings near the bound: %q, %v", warnings, err)
			}
			put := func(i int) (uint64, error) { return m.PutRecord(t.Context(), fmt.Sprint("k", i), []byte{1}, 0) }
			first, err := put(0)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := put(1); !errors.Is(err, backend.ErrInvalid) {
				t.Errorf("one more than there may be: %v, want ErrInvalid", err)
			}
			if err := m.DeleteRecord(t.Context(), "k0", first); err != nil {
				t.Fatal(err)
			}
			if _, err := put(1); err != nil {
				t.Errorf("after a delete: %v", err)
			}
			if _, err := m.PutRecord(t.Context(), backend.EventRecords+"head", []byte{1}, 0); err != nil {
				t.Errorf("an event when the records are full: %v", err)
			}
		})
	}
}

func TestClusterIDComesFromTheStore(t *testing.T) {
	ids := map[string]bool{}
	for _, storeID := range []string{"of-a-directory", "", ""} {
		db := store.NewMemory()
		id, err := newMDS(t, db, mds.Options{StoreID: storeID}).ClusterID(t.Context())
		if err != nil || storeID != "" && id != storeID || ids[id] {
			t.Errorf("store %q: cluster %q, %v", storeID, id, err)
		}
		ids[id] = true
		if again, err := newMDS(t, db, mds.Options{}).ClusterID(t.Context()); err != nil || again != id {
			t.Errorf("store %q opened again: cluster %q, %v, was %q", storeID, again, err, id)
		}
	}
}
