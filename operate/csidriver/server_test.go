package csidriver

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/backend"
)

func TestCallOutlastsAnElectionButNoOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &calls{log: slog.New(slog.DiscardHandler)}
		for away, want := range map[time.Duration]codes.Code{10 * time.Second: codes.OK, time.Hour: codes.Unavailable} {
			back := time.Now().Add(away)
			_, err := c.intercept(t.Context(), &csi.DeleteVolumeRequest{VolumeId: "v"}, &grpc.UnaryServerInfo{}, func(context.Context, any) (any, error) {
				if time.Now().Before(back) {
					return nil, backend.ErrUnreachable
				}
				return nil, nil
			})
			if status.Code(err) != want {
				t.Errorf("away for %v: %v", away, err)
			}
		}
	})
}
