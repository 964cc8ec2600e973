package records

import (
	"context"
	"errors"
	"hash/maphash"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// FeedOf returns the cheapest way to follow the records of a store, which must implement backend.RecordFeed, or
// have the method RecordChanges or Records of backend.RecordStore.
func FeedOf(s any) backend.RecordFeed {
	switch s := s.(type) {
	case backend.RecordFeed:
		return s
	case lister:
		return markFeed{s}
	}
	return listFeed{s.(plainLister)}
}

// markFeed lists all records whenever the mark has changed, because RecordChanges does not report deletions.
type markFeed struct{ lister }

func (f markFeed) RecordsSince(ctx context.Context, prefix string, cursor backend.RecordCursor) (backend.RecordDelta, error) {
	if cursor.Mark != 0 {
		if _, mark, err := f.RecordChanges(ctx, prefix, cursor.Mark); err != nil || mark == cursor.Mark {
			return backend.RecordDelta{Next: cursor}, err
		}
	}
	all, mark, err := f.RecordChanges(ctx, prefix, 0)
	return backend.RecordDelta{Records: all, Whole: true, Next: backend.RecordCursor{Mark: mark}}, err
}

type plainLister interface {
	Records(ctx context.Context, prefix string) ([]backend.Record, error)
}

// listFeed lists all records every time.
type listFeed struct{ plainLister }

func (f listFeed) RecordsSince(ctx context.Context, prefix string, _ backend.RecordCursor) (backend.RecordDelta, error) {
	all, err := f.Records(ctx, prefix)
	return backend.RecordDelta{Records: all, Whole: true}, err
}

// Follower keeps its owner's copy of the records below a prefix up to date. Its methods may be called concurrently.
type Follower struct {
	feed   backend.RecordFeed
	prefix string
	apply  func(backend.RecordDelta)
	health func(error) // may be nil

	// turn serializes refreshes, so that an older listing never replaces a newer one. It guards the fields below.
	turn    waits.Mutex
	cursor  backend.RecordCursor
	failing bool // the last listing failed
}

// Follow returns a Follower, which reads nothing until Refresh is called. apply gets the records that have changed, and
// the deleted ones with version 0. Calls of apply do not overlap.
func Follow(feed backend.RecordFeed, prefix string, apply func(changed []backend.Record)) *Follower {
	var known fingerprints
	return newFollower(feed, prefix, func(d backend.RecordDelta) { apply(known.changes(d)) })
}

func newFollower(feed backend.RecordFeed, prefix string, apply func(backend.RecordDelta)) *Follower {
	return &Follower{feed: feed, prefix: prefix, apply: apply}
}

// Refresh returns when every change that was made before the call is applied.
func (f *Follower) Refresh(ctx context.Context) error {
	if !f.turn.Acquire(ctx) {
		return ctx.Err()
	}
	defer f.turn.Unlock()
	d, err := f.feed.RecordsSince(ctx, f.prefix, f.cursor)
	if failing := err != nil; f.health != nil && failing != f.failing && !errors.Is(err, context.Canceled) {
		f.failing = failing
		f.health(err)
	}
	if err != nil {
		return err
	}
	f.cursor = d.Next
	if d.Whole || len(d.Records) > 0 {
		f.apply(d)
	}
	return nil
}

// fingerprints identifies the records that were applied, by key. The version alone is not enough, because metadata that
// were restored from an old copy may reuse it.
type fingerprints map[string]fingerprint

type fingerprint struct{ version, data uint64 }

var fingerprintSeed = maphash.MakeSeed()

// changes notes a delta, and returns what is new in it.
func (known *fingerprints) changes(d backend.RecordDelta) (changed []backend.Record) {
	old := *known
	if d.Whole || old == nil {
		*known = make(fingerprints, len(d.Records))
	}
	for _, r := range d.Records {
		was, had := old[r.Key]
		now := fingerprint{r.Version, maphash.Bytes(fingerprintSeed, r.Data)}
		delete(old, r.Key)
		if r.Version != 0 {
			(*known)[r.Key] = now
		}
		if now != was && (had || r.Version != 0) {
			changed = append(changed, r)
		}
	}
	if d.Whole {
		for key := range old {
			changed = append(changed, backend.Record{Key: key})
		}
	}
	return changed
}
