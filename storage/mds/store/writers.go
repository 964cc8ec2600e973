package store

import (
	"math"
	"math/rand/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/raft/lineage"
)

const (
	writersVersion = 1
	// maxWriters is how many are kept. Who knows the changes of an earlier one has not been there for as
	// many terms.
	maxWriters = 100
)

// writer is an MDS in one of its terms.
type writer struct {
	// ID is random. A raft term is none: an old copy of the metadata counts on from its own, and gives
	// the terms again that it lacks.
	ID uint64 `json:"id"`
	// After is the last change before its first.
	After uint64 `json:"after"`
}

func writers(tx Txn) (all []writer, err error) {
	return getJSON[[]writer](tx, keyWriters, writersVersion, "writers")
}

// skippedByTerm bounds the random number of sessions that each term skips. Chunkservers do not know yet of
// what an MDS has given out in the last second, so an old copy that lacks no more is not found out.
const skippedByTerm = 1 << 20

// BeginTerm notes that another MDS makes the changes after the given one, and skips the sessions that an
// MDS may have given out after the last change that these metadata have.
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

// Lacks says whether the metadata, whose last change is at index, lack a change that somebody has seen.
// To compare the numbers of changes is not enough: an old copy may have made others since.
func Lacks(tx Txn, index uint64, seen backend.Progress) (bool, error) {
	now, err := ProgressAt(tx, index)
	if err != nil || now.Behind(seen) || now.History != seen.History || seen.Writer == 0 {
		return now.Behind(seen), err
	}
	return Dropped(tx, seen)
}

// Dropped says whether the group has gone on without a change that one of its members has. Unlike Lacks, it
// still says so when the group has found out that it is old, and has begun another history.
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
