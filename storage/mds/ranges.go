package mds

import (
	"context"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// NameRanges gives ranges of chunks the name of their volume and their offset in it.
func (m *MDS) NameRanges(ctx context.Context, ranges []backend.LostRange) error {
	return m.db.View(ctx, func(tx store.Txn) error { return cluster.NameRanges(tx, ranges) })
}
