package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/nbd/image"
)

// What the commands for volumes do otherwise on CurveBS.

const (
	// curveSizeUnit divides the size of every volume. curveLeastSize is the default of the smallest size; a
	// cluster does not tell its own.
	curveSizeUnit  = 1 << 30
	curveLeastSize = 10 << 30
)

func curveSize(size int64) int64 { return (size + curveSizeUnit - 1) / curveSizeUnit * curveSizeUnit }

// curveBS returns the CurveBS cluster of the gateway, nil if it has another backend.
func (g gatewayAt) curveBS(ctx context.Context) (served *controlpb.CurveBS, err error) {
	err = g.ask(ctx, func(deadline context.Context, gw *control.Client) error {
		served, err = curveBSOf(deadline, gw)
		return err
	})
	return served, err
}

// createAtLeast creates the smallest volume that CurveBS allows for spec.Size bytes.
func createAtLeast(ctx context.Context, gw *control.Client, spec backend.VolumeSpec) (backend.VolumeInfo, error) {
	spec.Size = curveSize(spec.Size)
	v, err := gw.CreateVolume(ctx, spec)
	if errors.Is(err, backend.ErrInvalid) && spec.Size < curveLeastSize {
		spec.Size = curveLeastSize
		return gw.CreateVolume(ctx, spec)
	}
	return v, err
}

// noteLarger says that a volume is larger than what it was filled with.
func noteLarger(ctx *cli.Context, v backend.VolumeInfo, data int64) {
	if v.Size > data {
		fmt.Fprintf(ctx.App.ErrWriter, "note: the data has %s, and %s has %s, the next size that CurveBS allows. The rest reads as zeros\n",
			plain.Size(data), plain.Name(v.Name), plain.Size(v.Size))
	}
}

// noteBlockSize says that a new volume has other blocks than --block-size asks for.
func noteBlockSize(ctx *cli.Context, v backend.VolumeInfo, asked int64) {
	if ctx.IsSet("block-size") && asked != 0 && v.Geometry.BlockSize != asked {
		fmt.Fprintf(ctx.App.ErrWriter, "note: all volumes of this CurveBS cluster have blocks of %d bytes: give --block-size to `map` or `lun add` instead\n", v.Geometry.BlockSize)
	}
}

// adaptCopy changes the settings of a copy that goes into CurveBS, or comes out of it.
func adaptCopy(working context.Context, ctx *cli.Context, spec *backend.VolumeSpec, src *image.Export, fromCurveBS, toCurveBS bool) error {
	switch {
	case toCurveBS && !fromCurveBS:
		if g, usual := spec.Geometry.WithDefaults(), backend.DefaultGeometry(); g.ChunkSize != usual.ChunkSize || g.SegmentSize != usual.SegmentSize {
			spec.Geometry = backend.Geometry{} // the cluster has one layout, which the stripes may not fit
		}
		if spec.QoS != (backend.QoS{}) {
			fmt.Fprintln(ctx.App.ErrWriter, "note: the limits are not copied, as CurveBS gives each volume its own: see `serve --curve-limits`")
			spec.QoS = backend.QoS{}
		}
	case fromCurveBS && !toCurveBS:
		// The block size there is the cluster's, and says nothing of the data. So choose as import does.
		const signature, small, large = "EFI PART", 512, 4096
		head := make([]byte, 2*large)
		if err := src.ReadAt(working, head, 0); err != nil {
			return err
		}
		spec.Geometry.BlockSize = small
		if string(head[large:][:len(signature)]) == signature && string(head[small:][:len(signature)]) != signature {
			spec.Geometry.BlockSize = large
		}
	}
	return nil
}

// noteUnlisted says that the list of all volumes may lack some.
func noteUnlisted(deadline context.Context, ctx *cli.Context, gw *control.Client) {
	if served, _ := curveBSOf(deadline, gw); served != nil && served.User != curvebs.Root {
		fmt.Fprintf(ctx.App.ErrWriter, "note: CurveBS lets only root list /. These are the volumes in %s/, and others that this gateway has seen. "+
			"`volume list DIRECTORY` and `volume info NAME` find more\n", plain.Name(served.User))
	}
}

// recoverAs returns the argument of `volume recover` for a removed volume. On CurveBS only root can use its id.
func recoverAs(deadline context.Context, gw *control.Client, v backend.VolumeInfo) string {
	if served, _ := curveBSOf(deadline, gw); served != nil && served.User != curvebs.Root {
		return plain.Name(v.Name)
	}
	return fmt.Sprint(uint64(v.ID))
}
