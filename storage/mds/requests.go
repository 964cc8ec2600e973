package mds

import (
	"context"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

const (
	// requestKeep is how long the outcome of a request is kept. Clients do not repeat
	// older requests.
	requestKeep = 15 * time.Minute
	// requestPrune is how many stored outcomes are checked for expiry whenever a new one is stored. Ids are random, so
	// those that follow the new id are a fair sample, and old outcomes are deleted faster than new ones arrive.
	requestPrune = 8
)

type requestKey struct{}

// WithRequest makes a call under ctx happen once, however often it is repeated with the same
// id: a repetition changes nothing and gets the same answer. It counts for CreateVolume,
// OpenVolume, CloseVolume, RemoveVolume, RecoverVolume, CutSnapshots, PutRecord and DeleteRecord.
// The zero id stands for a call that is not repeated.
func WithRequest(ctx context.Context, id store.RequestID) context.Context {
	if id == (store.RequestID{}) {
		return ctx
	}
	return context.WithValue(ctx, requestKey{}, id)
}

// updateOnce runs change in a transaction, which also stores the outcome that change returns.
// If the request that ctx names has an outcome already, repeat runs with that one instead.
func (m *MDS) updateOnce(ctx context.Context, kind store.RequestKind,
	change func(store.Txn) (store.Request, error), repeat func(store.Txn, store.Request) error,
) error {
	id, named := ctx.Value(requestKey{}).(store.RequestID)
	return m.db.Update(ctx, func(tx store.Txn) error {
		if !named {
			_, err := change(tx)
			return err
		}
		done, repeated, err := store.GetRequest(tx, id)
		switch {
		case err != nil:
			return err
		case repeated && done.Kind != kind:
			return fmt.Errorf("%w: request id % x was a request to %s, now to %s: choose a new id for each request", backend.ErrInvalid, id[:4], done.Kind, kind)
		case repeated:
			return repeat(tx, done)
		}
		if done, err = change(tx); err != nil {
			return err
		}
		// A clock that jumps ahead must not expire requests that clients still repeat. So their age is measured by the
		// monotonic clock. The clock of an earlier MDS may have differed, so nothing is pruned until this one has
		// served for requestKeep.
		served := m.now().Sub(m.began)
		now := m.began.Add(served)
		done.Kind, done.At = kind, now.UnixNano()
		if served >= requestKeep {
			if err := store.PruneRequests(tx, id, requestPrune, now.Add(-requestKeep).UnixNano()); err != nil {
				return err
			}
		}
		return store.PutRequest(tx, id, done)
	})
}

// doNothing is the repeat function of updateOnce for a request without a result.
func doNothing(store.Txn, store.Request) error { return nil }
