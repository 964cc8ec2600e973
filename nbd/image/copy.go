package image

import (
	"context"

	"github.com/opencurve/curve-nbd/backend/curvefit"
	"github.com/opencurve/curve-nbd/volume/copier"
)

// Source is an image that is read.
type Source interface {
	// Size in bytes.
	Size() int64
	// Extent returns a length from off on that is known to be zeros, or is not. The length
	// is above 0 and may reach beyond the end.
	Extent(ctx context.Context, off int64) (length int64, zeros bool, err error)
	// ReadAt fills p. It may be called concurrently.
	ReadAt(ctx context.Context, p []byte, off int64) error
}

// Sink is an image that is written. All methods may be called concurrently.
type Sink interface {
	WriteAt(ctx context.Context, p []byte, off int64) error
	// ZeroAt makes a range read as zeros, without space where that is possible.
	ZeroAt(ctx context.Context, off, length int64) error
	// Flush makes durable what was written.
	Flush(ctx context.Context) error
}

// Options of a copy.
type Options struct {
	// Blank says that the Sink reads as zeros before the copy: zeros are left out.
	Blank bool
	// Chunks is for a Sink on a release of CurveBS that does not clear new chunks. The copy writes whole chunks,
	// including their zeros, since a smaller first write would cost a whole chunk too. Blank then skips only the
	// source's holes.
	Chunks bool
	// Progress, if not nil, is called with how many more bytes of the image are done, from
	// several goroutines at once.
	Progress func(bytes int64)
}

const (
	// pieceSize is how much a worker reads and writes at a time, and workers is their number.
	pieceSize = 1 << 20
	workers   = 16
	// pageSize is the unit in which zeros are looked for. Pieces start at a page, so
	// that volumes never have to read a block before they write it.
	pageSize = 4096
	// maxZeros bounds one request for zeros, so that progress is seen.
	maxZeros = 1 << 30
)

// Copy copies all of src to the beginning of dst.
func Copy(ctx context.Context, dst Sink, src Source, o Options) error {
	unit := int64(pageSize)
	if o.Chunks {
		unit = curvefit.Chunk
	}
	_, err := o.copyTo(ctx, dst, jobOf(src, workers, unit))
	return err
}

// piece is what a worker reads and writes at a time.
func (o Options) piece() int64 {
	if o.Chunks {
		return curvefit.Chunk
	}
	return pieceSize
}

// copyTo completes a job with its sink, runs it, and returns how many bytes it has copied.
func (o Options) copyTo(ctx context.Context, dst Sink, job copier.Job) (int64, error) {
	job.Piece, job.Write, job.Zero, job.Done = o.piece(), dst.WriteAt, dst.ZeroAt, o.Progress
	job.Writeback = dst.Flush
	if file, ok := dst.(*NewImage); ok {
		job.Writeback = file.startWriteback
	}
	if o.Chunks {
		job.Thick, job.Depth = true, curvefit.ChunksAtOnce
		job.Zero = func(ctx context.Context, off, length int64) (err error) {
			for end := off + length; off < end && err == nil; off += curvefit.Chunk {
				err = dst.ZeroAt(ctx, off, min(end-off, curvefit.Chunk))
			}
			return err
		}
	}
	if o.Blank {
		job.Zero = nil
	}
	end, err := job.Run(ctx)
	if err == nil {
		err = dst.Flush(ctx)
	}
	return end.Next, err
}

// jobOf returns a job that reads src. Its extents end at units, so only whole units count as known zeros.
func jobOf(src Source, depth int, unit int64) copier.Job {
	return copier.Job{End: src.Size(), Depth: depth, Read: copier.Buffered(src.ReadAt), List: func(ctx context.Context, off, left int64) ([]copier.Extent, error) {
		length, zeros, err := src.Extent(ctx, off)
		switch {
		case zeros && length >= left:
			return []copier.Extent{{Length: left, Kind: copier.Zeros}}, err
		case zeros && length >= unit:
			return []copier.Extent{{Length: length / unit * unit, Kind: copier.Zeros}}, err
		}
		return []copier.Extent{{Length: (min(length, left) + unit - 1) / unit * unit}}, err
	}}
}
