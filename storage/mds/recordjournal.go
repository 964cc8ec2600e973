package mds

import (
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
)

// journalLength is how many changes of records are remembered. A client that is further behind lists all records.
const journalLength = 1 << 16

// recordJournal lets gateways fetch only the records that have changed. Every put and every deletion takes a version
// from one counter, and the journal maps the newest versions to their keys. A failed transaction leaves entries above
// the stored counter, which the next one overwrites.
type recordJournal struct {
	// id distinguishes this journal from that of another MDS, whose metadata may have been older or newer.
	id uint64

	mu   sync.Mutex // guards keys
	keys map[uint64]string
}

func newRecordJournal() *recordJournal {
	return &recordJournal{id: rand.Uint64() | 1, keys: map[uint64]string{}}
}

func (j *recordJournal) note(version uint64, key string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.keys[version] = key
	delete(j.keys, version-journalLength)
}

// changed returns the keys below a prefix that got the versions in [from, to), sorted. known is false if the
// journal lacks one of these versions.
func (j *recordJournal) changed(prefix string, from, to uint64) (keys []string, known bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for version := from; version < to; version++ {
		key, ok := j.keys[version]
		if !ok {
			return nil, false
		}
		if strings.HasPrefix(key, prefix) {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return slices.Compact(keys), from <= to
}
