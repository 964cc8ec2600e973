package admin

import (
	"context"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvefit"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/nbd/image"
)

// SizeRules returns the unit of a volume's size on the gateway's backend, and the least size.
func SizeRules(ctx context.Context, gw *control.Client) (unit, least int64, err error) {
	cluster, err := CurveBSOf(ctx, gw)
	if cluster != nil {
		return curvefit.Unit, curvefit.Least, err
	}
	return backend.ChecksumBlock, 0, err
}

// noteLarger says that a volume is larger than what it was filled with.
func (g Gateway) noteLarger(v backend.VolumeInfo, data int64) {
	if v.Size > data {
		g.Notes.add("note: the data has %s, and %s has %s, the next size that CurveBS allows. The rest reads as zeros",
			plain.Size(data), plain.Name(v.Name), plain.Size(v.Size))
	}
}

// noteBlockSize says that a new volume has another block size than was asked for; 0 asks for none.
func (g Gateway) noteBlockSize(v backend.VolumeInfo, asked int64) {
	if asked != 0 && v.Geometry.BlockSize != asked {
		g.Notes.add("note: all volumes of this CurveBS cluster have blocks of %d bytes: give --block-size to `map` or `lun add` instead", v.Geometry.BlockSize)
	}
}

// adaptCopy changes the settings of a copy that goes into CurveBS, or comes out of it.
func (g Gateway) adaptCopy(ctx context.Context, spec *backend.VolumeSpec, src *image.Export, fromCurveBS, toCurveBS bool) (err error) {
	switch {
	case toCurveBS && !fromCurveBS:
		spec.Geometry = curvefit.Geometry(spec.Geometry)
		if spec.QoS != (backend.QoS{}) {
			g.Notes.add("note: the limits are not copied, as CurveBS gives each volume its own: see `serve --curve-limits`")
			spec.QoS = backend.QoS{}
		}
	case fromCurveBS && !toCurveBS:
		// The block size there is the cluster's, and says nothing of the data. So choose as import does.
		spec.Geometry.BlockSize, err = image.SectorOf(ctx, src, smallSector)
	}
	return err
}

// CurveBSOf returns the CurveBS cluster of a gateway, nil if it has another backend.
func CurveBSOf(ctx context.Context, gw *control.Client) (*controlpb.CurveBS, error) {
	status, err := gw.GetStatus(ctx, &controlpb.GetStatusRequest{OnlyCurvebs: true})
	return status.GetCurvebs(), err
}

// HasSnapshotServer says whether Curve's snapshot server makes the snapshots and clones of a gateway.
func HasSnapshotServer(ctx context.Context, gw *control.Client) (bool, error) {
	cluster, err := CurveBSOf(ctx, gw)
	return len(cluster.GetSnapshotServers()) > 0, err
}

// callSnapshots makes a call about snapshots, which our own stores answer within the timeout. On CurveBS,
// it shows the progress instead, and waits for as long as there is some.
func callSnapshots[T any](ctx context.Context, g Gateway, kind, subject string, ask func(context.Context, *control.Client) (T, error)) (result T, err error) {
	if cluster, err := Call(ctx, g, CurveBSOf); err != nil {
		return result, err
	} else if cluster == nil {
		return Call(ctx, g, ask)
	}
	err = g.Attend(ctx, kind, subject, func(ctx context.Context, gw *control.Client) (err error) {
		result, err = ask(ctx, gw)
		return err
	})
	if errors.Is(err, control.ErrUnreachable) {
		err = fmt.Errorf("%w; a task that has begun goes on when the gateway is back: see `task list`", err)
	}
	return result, err
}
