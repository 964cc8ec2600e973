package multipath

import (
	"context"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/multipath/forward"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// OpenLane greets a gateway as another one does, has it take a unit, and returns a lane with a stamp that allows writes.
func OpenLane(ctx context.Context, link *forward.Client, protocol string, id backend.VolumeID, spec []byte) (forward.Frame, error) {
	var got laneGrant
	err := greeting{Protocol: protocol}.send(ctx, link)
	if err == nil {
		_, err = ask[bool](ctx, link, offerUnit, offer{Spec: spec, From: 1})
	}
	if err == nil {
		err = waits.PollFor(ctx, func() bool {
			got, _ = ask[laneGrant](ctx, link, attachLane, laneRequest{id, "host", "", []byte(`{"Port":{"ID":2}}`)})
			return got.Lane != 0
		})
	}
	return forward.Frame{Lane: got.Lane, ChangeNumber: got.Stamp}, err
}
