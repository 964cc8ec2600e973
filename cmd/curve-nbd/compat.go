package main

import (
	"context"
	"time"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// healthOfOlderGateway judges a gateway up to version 0.3.0 by its status, which has nothing of the cluster.
func healthOfOlderGateway(ctx context.Context, gw *control.Client, stallAfter time.Duration) (api.Health, error) {
	serving, err := gw.Serving(ctx)
	if err != nil {
		return api.Health{}, err
	}
	s, err := gw.GetStatus(ctx, &controlpb.GetStatusRequest{})
	if err != nil {
		return api.Health{}, err
	}
	return api.HealthOf(api.StatusOf(s, nil), serving, stallAfter), nil
}
