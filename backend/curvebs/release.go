package curvebs

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
	"github.com/opencurve/curve-nbd/internal/each"
)

// Release names the range of releases that the cluster's answers fitted when the client connected, such as
// "1.2.5, 1.2.6", or is "unknown".
func (c *Cluster) Release() string { return c.release.Name }

// findRelease identifies the release, which no call reports. It tries each call that only some releases have, and looks
// the result up in curvepb's table. The calls name a volume that does not exist, so they change nothing, and any status
// shows that the MDS has the call. Chunkservers are assumed to be as new as the MDS.
func (m *mdsClient) findRelease(ctx context.Context) (curvepb.Release, error) {
	nowhere := new("/" + rand.Text())
	var found curvepb.Calls
	for call, request := range map[curvepb.Calls]proto.Message{
		curvepb.Epochs:         &curvepb.FileRequest{Path: nowhere},
		curvepb.Recovery:       &curvepb.DeleteRequest{Path: nowhere},
		curvepb.VolumeLimits:   &curvepb.LimitRequest{Path: nowhere, Limit: limitOf(curvepb.LimitIOPS, 0, 0)},
		curvepb.Poolsets:       &curvepb.ClusterRequest{},
		curvepb.LocalSnapshots: &curvepb.FileRequest{Path: nowhere},
	} {
		switch err := m.call(ctx, curvepb.OptionalMethods[call], request, new(curvepb.StatusResponse)); {
		case err == nil, statusOf(err) != curvepb.OK:
			found |= call
		case !errors.Is(err, backend.ErrNotSupported) && !errors.Is(err, backend.ErrInvalid):
			return curvepb.Release{}, err
		}
	}
	return curvepb.ReleaseWith(found), nil
}

// withoutCall has, for each call that a release may lack, the consequence and the advice for an error message.
var withoutCall = map[curvepb.Calls]string{
	curvepb.Epochs: "has no epochs, so nothing could keep a former owner from writing: " +
		"upgrade it, use the volume read-only, or accept that risk with --curve-unfenced",
	curvepb.Recovery:     "lets only root bring a volume back: run `volume recover` at a gateway with --curve-user root",
	curvepb.VolumeLimits: "has no limits for volumes, so those of `volume set` are kept with the gateway",
	curvepb.Poolsets:     "has no poolsets: leave --curve-poolset out",
}

// require returns ErrNotSupported if the cluster lacks a call.
func (c *Cluster) require(call curvepb.Calls) error {
	if c.release.Has(call) {
		return nil
	}
	return fmt.Errorf("%w: this release of CurveBS (%s) %s", backend.ErrNotSupported, c.release.Name, withoutCall[call])
}

// checkPoolset returns an error if Options.Poolset names none of the cluster. A release without poolsets would
// ignore the name.
func (c *Cluster) checkPoolset(ctx context.Context) error {
	if c.opts.Poolset == "" {
		return nil
	}
	names, err := c.poolsets(ctx)
	if err == nil && !slices.Contains(names, c.opts.Poolset) {
		return fmt.Errorf("%w: CurveBS has no poolset %.80q: give --curve-poolset one of %.80q", backend.ErrInvalid, c.opts.Poolset, names)
	}
	return err
}

func (c *Cluster) poolsets(ctx context.Context) ([]string, error) {
	if err := c.require(curvepb.Poolsets); err != nil {
		return nil, err
	}
	var answer curvepb.PoolsetsResponse
	err := c.mds.call(ctx, curvepb.ListPoolsets, new(curvepb.ClusterRequest), &answer)
	return each.Map(answer.Poolsets, (*curvepb.Poolset).GetName), err
}
