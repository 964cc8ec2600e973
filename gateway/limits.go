package gateway

import (
	"context"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// maxLimitWarnings bounds the warnings of one source.
	maxLimitWarnings = 20
)

// WatchLimits adds a source of Status.LimitWarnings. The function must do no IO.
func (g *Gateway) WatchLimits(warnings func() []string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.limitSources = append(g.limitSources, warnings)
}

// limitWarnings describes the limits that are nearly reached. It omits the limits of the metadata while the MDS does
// not answer.
func (g *Gateway) limitWarnings() (all []string) {
	if meta, ok := g.meta.(backend.LimitWatcher); ok && g.metaWatch.silentFor() == 0 {
		ctx, cancel := context.WithTimeout(context.Background(), g.times().Glance)
		defer cancel()
		all, _ = meta.LimitWarnings(ctx)
	}
	g.mu.Lock()
	sources := g.limitSources
	g.mu.Unlock()
	for _, source := range sources {
		some := source()
		all = append(all, some[:min(len(some), maxLimitWarnings)]...)
		if len(some) > maxLimitWarnings {
			all = append(all, fmt.Sprintf("%d more warnings of this kind", len(some)-maxLimitWarnings))
		}
	}
	return all
}
