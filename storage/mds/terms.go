package mds

import (
	"context"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// Terms is where one of several MDS serves from while it leads: each term of office has an MDS of
// its own.
type Terms struct {
	// Open returns the MDS of a new term.
	Open func(db store.Store) (*MDS, error)
	// Await returns nil in a term of office, and else, maybe after a while, an error that says
	// whom to ask: a *backend.OtherMDSError.
	Await func(ctx context.Context) error

	current atomic.Pointer[MDS]
}

// Begin begins a term. end closes its MDS; Await must not return nil any more then.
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
