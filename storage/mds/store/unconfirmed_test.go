package store

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"testing"

	bolt "go.etcd.io/bbolt"
)

// The second commit reaches the page cache and is never confirmed, as when its last fsync fails.
func TestViewsDoNotShowAnUnconfirmedCommit(t *testing.T) {
	for seed := range uint64(20) {
		rng := rand.New(rand.NewPCG(seed, 1))
		db, err := OpenBolt(filepath.Join(t.TempDir(), "meta.db"))
		if err != nil {
			t.Fatal(err)
		}
		defer db.Close()
		change := func(tx Txn) (err error) {
			for range 12 {
				key := fmt.Appendf(nil, "%d/%d", rng.IntN(3), rng.IntN(4))
				if rng.IntN(3) == 0 {
					err = errors.Join(err, tx.Delete(key))
				} else {
					err = errors.Join(err, tx.Put(key, fmt.Append(nil, rng.Int())))
				}
			}
			return err
		}
		if err := db.Update(t.Context(), change); err != nil {
			t.Fatal(err)
		}
		before := viewAll(t, db)
		file := db.(*boltFile)
		if err := file.run(true, func(tx *bolt.Tx) error { return file.stage(tx, []*Pending{NewPending(change)}) }); err != nil {
			t.Fatal(err)
		}
		if after := viewAll(t, db); after != before {
			t.Fatalf("seed %d: views show\n%s\ninstead of\n%s", seed, after, before)
		}
	}
}

// viewAll describes the results of a Get and a Scan from each key.
func viewAll(t *testing.T, db Store) (all string) {
	err := db.View(t.Context(), func(tx Txn) (err error) {
		for i := range 12 {
			key := fmt.Appendf(nil, "%d/%d", i/4, i%4)
			value, getErr := tx.Get(key)
			all += fmt.Sprintf("\n%s is %q, and from it on:", key, value)
			err = errors.Join(err, getErr, tx.Scan(key[:2], key, func(key, value []byte) (bool, error) {
				all += fmt.Sprintf(" %s=%s", key, value)
				return true, nil
			}))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}
