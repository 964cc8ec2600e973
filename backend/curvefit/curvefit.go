// Package curvefit makes a volume that CurveBS allows for data from elsewhere: an image, another volume or a backup.
package curvefit

import (
	"context"
	"errors"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// Unit divides the size of every volume.
	Unit = 1 << 30
	// Least is the default of the smallest size. A cluster does not tell its own.
	Least = 10 << 30
	// Chunk is the default size of a chunk.
	Chunk = 16 << 20
	// ChunksAtOnce bounds the writes of whole chunks that one job has in flight.
	ChunksAtOnce = 2
)

// Size rounds up to a Unit.
func Size(size int64) int64 { return (size + Unit - 1) / Unit * Unit }

// Geometry drops a layout that is not the usual one: a cluster has one layout, which the stripes may not fit.
func Geometry(g backend.Geometry) backend.Geometry {
	if has, usual := g.WithDefaults(), backend.DefaultGeometry(); has.ChunkSize != usual.ChunkSize || has.SegmentSize != usual.SegmentSize {
		return backend.Geometry{}
	}
	return g
}

// Creator is a gateway on CurveBS.
type Creator interface {
	CreateVolume(context.Context, backend.VolumeSpec) (backend.VolumeInfo, error)
}

// Create creates the smallest volume that the cluster allows for spec.Size bytes.
func Create(ctx context.Context, at Creator, spec backend.VolumeSpec) (backend.VolumeInfo, error) {
	spec.Size = Size(spec.Size)
	v, err := at.CreateVolume(ctx, spec)
	if errors.Is(err, backend.ErrInvalid) && spec.Size < Least {
		spec.Size = Least
		return at.CreateVolume(ctx, spec)
	}
	return v, err
}
