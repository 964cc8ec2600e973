package mds

import (
	"context"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// NameRanges fills in the name of the volume, and the offset in it, for ranges of chunks.
func (m *MDS) NameRanges(ctx context.Context, ranges []backend.LostRange) error {
	return m.db.View(ctx, func(tx store.Txn) error { return cluster.NameRanges(tx, ranges) })
}
