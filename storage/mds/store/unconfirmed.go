package store

import (
	"bytes"
	"slices"
)

// unconfirmed is a commit that is under way or has failed. bbolt shows a commit to readers as soon as the page cache has
// it, although the disk may never get it. A client that wrote into a segment of such a commit would lose its data in a
// power cut. So a View that sees this commit reads the values from before it.
type unconfirmed struct {
	// id is bbolt's number of the transaction.
	id int
	// before has the stored value that each changed key had, or nil for none. It is sorted by key.
	before []keyValue
}

// earliest sorts replaced values by key, and keeps the first of each key.
func earliest(replaced []keyValue) []keyValue {
	slices.SortStableFunc(replaced, func(a, b keyValue) int { return bytes.Compare(a.key, b.key) })
	return slices.CompactFunc(replaced, func(a, b keyValue) bool { return bytes.Equal(a.key, b.key) })
}

// confirmedTxn is a read-only transaction without the changes of an unconfirmed commit.
type confirmedTxn struct {
	*boltTxn
	before []keyValue
}

func (tx confirmedTxn) search(key []byte) (int, bool) {
	return slices.BinarySearchFunc(tx.before, key, func(kv keyValue, key []byte) int { return bytes.Compare(kv.key, key) })
}

func (tx confirmedTxn) Get(key []byte) ([]byte, error) {
	i, changed := tx.search(key)
	if !changed {
		return tx.boltTxn.Get(key)
	}
	if tx.before[i].value == nil {
		return nil, nil
	}
	return openValue(key, tx.before[i].value)
}

func (tx confirmedTxn) Scan(prefix, from []byte, fn func(key, value []byte) (bool, error)) error {
	start := scanStart(prefix, from)
	first, _ := tx.search(start)
	before := tx.before[first:]
	cursor := tx.bucket.Cursor()
	key, stored := cursor.Seek(start)
	for key != nil || len(before) > 0 {
		next := keyValue{key, stored}
		if len(before) > 0 && (key == nil || bytes.Compare(before[0].key, key) <= 0) {
			next, before = before[0], before[1:]
		}
		if bytes.Equal(next.key, key) {
			key, stored = cursor.Next()
		}
		if !bytes.HasPrefix(next.key, prefix) {
			break
		}
		if next.value == nil {
			continue
		}
		value, err := openValue(next.key, next.value)
		if err != nil {
			return err
		}
		more, err := fn(next.key, value)
		if err != nil || !more {
			return err
		}
	}
	return nil
}
