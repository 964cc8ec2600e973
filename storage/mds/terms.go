package mds

import (
	"context"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// Terms gives each term in which this process leads an MDS object of its own, so that no state in memory outlives a
// leadership.
type Terms struct {
	// Open returns the MDS of a new term.
	Open func(db store.Store) (*MDS, error)
	// Await returns nil while this process leads. Otherwise it returns, possibly after a wait, a *backend.OtherMDSError
	// that says which MDS to ask.
	Await func(ctx context.Context) error

	current atomic.Pointer[MDS]
}

// Begin opens the MDS of a new term. end closes it, and must be called only when Await has stopped returning nil.
func (t *Terms) Begin(db store.Store) (end func() error, err error) {
	m, err := t.Open(db)
	if err != nil {
		return nil, err
	}
	t.current.Store(m)
	return func() error {
		t.current.Store(nil)
		return m.Close()
	}, nil
}

// Current returns the MDS of this term.
func (t *Terms) Current(ctx context.Context) (*MDS, error) {
	for {
		if m := t.current.Load(); m != nil {
			return m, nil
		}
		if err := t.Await(ctx); err != nil {
			return nil, err
		}
	}
}
