package store

// This file runs transactions of the metadata store that have a result.

import (
	"context"
)

type viewer interface {
	View(ctx context.Context, fn func(Txn) error) error
}

// Read returns the result of get in a read-only transaction, or the zero value and an error.
func Read[T any](ctx context.Context, db viewer, get func(Txn) (T, error)) (found T, err error) {
	err = db.View(ctx, func(tx Txn) (err error) {
		found, err = get(tx)
		return err
	})
	if err != nil {
		return *new(T), err
	}
	return found, nil
}
