package nbd

import (
	"context"
	"slices"
	"sync/atomic"

	"golang.org/x/sync/semaphore"

	"github.com/opencurve/curve-nbd/gateway"
)

// maxListings bounds the lists of exports that are made at the same time: thousands of
// volumes take megabytes.
const maxListings = 4

// exportNames makes the answers to OPT_LIST. As long as the exports do not change, all
// clients share one list, however slowly they read it.
type exportNames struct {
	listings *semaphore.Weighted
	last     atomic.Pointer[[]gateway.Listed]
}

func newExportNames() exportNames {
	return exportNames{listings: semaphore.NewWeighted(maxListings)}
}

func (e *exportNames) list(ctx context.Context, g *gateway.Gateway) ([]gateway.Listed, error) {
	if err := e.listings.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer e.listings.Release(1)
	names, err := g.List(ctx)
	if err != nil {
		return nil, err
	}
	if last := e.last.Load(); last != nil && slices.Equal(*last, names) {
		return *last, nil
	}
	e.last.Store(&names)
	return names, nil
}
