package mds_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// readCounter counts the values that are read from a store.
type readCounter struct {
	store.Store
	reads atomic.Int64
}

type countedTxn struct {
	store.Txn
	reads *atomic.Int64
}

func (s *readCounter) View(ctx context.Context, fn func(store.Txn) error) error {
	return s.Store.View(ctx, func(tx store.Txn) error { return fn(countedTxn{tx, &s.reads}) })
}

func (tx countedTxn) Get(key []byte) ([]byte, error) {
	tx.reads.Add(1)
	return tx.Txn.Get(key)
}

func (tx countedTxn) Scan(prefix, from []byte, fn func(key, value []byte) (bool, error)) error {
	return tx.Txn.Scan(prefix, from, func(key, value []byte) (bool, error) {
		tx.reads.Add(1)
		return fn(key, value)
	})
}

func TestWorkOnOneVolumeReadsNoOthers(t *testing.T) {
	db, ctx := &readCounter{Store: store.NewMemory()}, t.Context()
	m := newMDS(t, db, mds.Options{})
	var cursor backend.RecordCursor
	look := m.Looker(time.Hour)
	var second int64
	for i := range 30 {
		name := fmt.Sprint("v", i)
		_, err1 := m.CreateVolume(ctx, backend.VolumeSpec{Name: name, Size: 1 << 30})
		begun, err2 := m.BeginSnapshots(ctx, []string{name + "@kept", name + "@unfinished"})
		if err := errors.Join(err1, err2); err != nil {
			t.Fatal(err)
		}
		err1 = errors.Join(m.FinishSnapshots(ctx, []backend.VolumeID{begun[0].ID}), m.ForgetUnfinished(ctx))
		versions, err2 := m.ChangedVersions(ctx)
		_, err3 := m.RemoveVolume(ctx, name)
		_, err4 := look(ctx)
		_, err5 := m.LimitWarnings(ctx)
		_, err6 := m.PutRecord(ctx, name, nil, 0)
		delta, err7 := m.RecordsSince(ctx, "v", cursor)
		id, _ := begun[0].ID.Split()
		if err := errors.Join(err1, err2, err3, err4, err5, err6, err7); err != nil || len(versions[id].Snapshots) != 1 || len(delta.Records) != 1 {
			t.Fatalf("versions %v, records %v, %v", versions, delta.Records, err)
		}
		_, err1 = m.CreateVolume(ctx, backend.VolumeSpec{Name: name + ".new", Size: 1 << 30})
		beside, err2 := m.SearchVolumes(ctx, "", []string{name + "/", name + "."})
		removed, err3 := m.SearchRecycled(ctx, name)
		if err := errors.Join(err1, err2, err3); err != nil || len(beside) != 1 || len(removed) != 1 {
			t.Fatalf("found %v, and %v in the bin, %v", beside, removed, err)
		}
		cursor = delta.Next
		if reads := db.reads.Swap(0); i == 1 {
			second = reads
		} else if i > 1 && reads > second {
			t.Fatalf("%d reads beside %d volumes, and %d beside one", reads, i, second)
		}
	}
}

func TestRecordsSinceReportsDeletionsOrStartsAnew(t *testing.T) {
	db, ctx := store.NewMemory(), t.Context()
	m := newMDS(t, db, mds.Options{})
	version, err1 := m.PutRecord(ctx, "gone", nil, 0)
	_, err2 := m.PutRecord(ctx, "stays", nil, 0)
	first, err3 := m.RecordsSince(ctx, "", backend.RecordCursor{})
	if err := errors.Join(err1, err2, err3, m.DeleteRecord(ctx, "gone", version)); err != nil {
		t.Fatal(err)
	}
	d, err := m.RecordsSince(ctx, "", first.Next)
	if err != nil || d.Whole || len(d.Records) != 1 || d.Records[0].Key != "gone" || d.Records[0].Version != 0 {
		t.Errorf("after a deletion: %+v, %v", d, err)
	}
	d, err = newMDS(t, db, mds.Options{}).RecordsSince(ctx, "", d.Next)
	if err != nil || !d.Whole || len(d.Records) != 1 || d.Records[0].Key != "stays" {
		t.Errorf("at the next MDS: %+v, %v", d, err)
	}
}
