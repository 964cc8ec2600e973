package store

import (
	"math"
	"math/rand/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/raft/lineage"
)

const (
	writersVersion = 1
	// maxWriters is how many writers are kept. Only a server that was away for that many terms knows an older one.
	maxWriters = 100
)

// writer is an MDS in one of its terms.
type writer struct {
	// ID is random. The raft term cannot serve as the id, because an old copy of the metadata reuses the terms that it
	// lacks.
	ID uint64 `json:"id"`
	// After is the index of the last change before this writer's first.
	After uint64 `json:"after"`
}

func writers(tx Txn) (all []writer, err error) {
	return getJSON[[]writer](tx, keyWriters, writersVersion, "writers")
}

// skippedByTerm bounds the random number of sessions that each term skips. Chunkservers learn of a change only with
// their next heartbeat, so an old copy that lacks only the last second goes unnoticed. The skip keeps it from reusing
// ids.
const skippedByTerm = 1 << 20

// BeginTerm records a new writer for the changes after the given index. It also skips the sessions that an earlier MDS
// may have issued after that change.
func BeginTerm(tx Txn, after uint64) error {
	last, err := SessionIDs.Last(tx)
	if err == nil {
		err = SessionIDs.Skip(tx, last+1+rand.Uint64N(skippedByTerm))
	}
	if err != nil {
		return err
	}
	all, err := writers(tx)
	if err != nil {
		return err
	}
	all = append(all, writer{ID: rand.Uint64() | 1, After: after}) // 0 stands for none
	return putJSON(tx, []byte(keyWriters), writersVersion, all[max(0, len(all)-maxWriters):])
}

// ProgressAt says how far the metadata have come with the change at index, which is their last. It is zero
// for those that have no group.
func ProgressAt(tx Txn, index uint64) (p backend.Progress, err error) {
	h, err := getHistory(tx)
	if err != nil || h.ID == "" {
		return p, err
	}
	all, err := writers(tx)
	if len(all) > 0 {
		p.Writer = all[len(all)-1].ID
	}
	p.History, p.Restores, p.Index = h.ID, h.Restores, index
	return p, err
}

// Lacks reports whether the metadata, whose last change is at index, lack the change seen. Comparing indexes is not
// enough, because an old copy may have made other changes since.
func Lacks(tx Txn, index uint64, seen backend.Progress) (bool, error) {
	now, err := ProgressAt(tx, index)
	if err != nil || now.Behind(seen) || now.History != seen.History || seen.Writer == 0 {
		return now.Behind(seen), err
	}
	return Dropped(tx, seen)
}

// Dropped reports whether the group has continued without a change that one of its members has. Unlike Lacks, it still
// does so after the group has noticed that it is old, and has begun another history.
func Dropped(tx Txn, seen backend.Progress) (bool, error) {
	all, err := writers(tx)
	if err != nil || len(all) == 0 || seen.Writer == 0 {
		return false, err
	}
	h := lineage.History{Since: all[0].After + 1, Last: math.MaxUint64}
	for i, w := range all {
		h.Runs = append(h.Runs, lineage.Run{Writer: w.ID, Last: h.Last}) // no First: a restore numbers the changes anew
		if i > 0 {
			h.Runs[i-1].Last = w.After
		}
	}
	return lineage.Compare(h, lineage.Mark{Index: seen.Index, Writer: seen.Writer}).Action() != lineage.Trust, nil
}
