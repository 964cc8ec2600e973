package admin

import (
	"context"
	"net/url"

	"github.com/opencurve/curve-nbd/gateway/control"
)

// View decodes a view of package monitor.
func (g Gateway) View(ctx context.Context, name string, query url.Values, into any) error {
	return g.Ask(ctx, func(ctx context.Context, gw *control.Client) error { return gw.View(ctx, name, query, into) })
}
