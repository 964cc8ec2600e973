package image

import (
	"fmt"
	"io"
	"math"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/nbd/image/internal/layout"
	"github.com/opencurve/curve-nbd/nbd/image/internal/unwrap"
)

// A stream may be longer than its disk by this factor and this slack, for tables and internal snapshots.
const (
	streamFactor = 4
	streamSlack  = 64 << 20
)

// limit bounds a stream of any format by OpenOptions.MaxSize.
func (i *Image) limit(r io.Reader) io.Reader { return limitFor(r, i.maxSize) }

// limitFor bounds a stream by the size of its disk, unless that is 0.
func limitFor(r io.Reader, disk int64) io.Reader {
	if disk <= 0 || disk > (math.MaxInt64-streamSlack)/streamFactor {
		return r
	}
	limit := streamFactor*disk + streamSlack
	return unwrap.Limit(r, limit, fmt.Errorf("%w: the image is longer than %d bytes, the limit for a disk of %d: check the source and --size, or import it from an unpacked file",
		backend.ErrInvalid, limit, disk))
}

// limitImage bounds an unwrapped image, and refuses it at once if it is known to be too large.
func (i *Image) limitImage(r io.Reader, head []byte) (io.Reader, error) {
	tooLarge := fmt.Errorf("%w: the image is larger than the volume's %d bytes: give a larger --size, or use `volume resize` before --overwrite", backend.ErrInvalid, i.maxSize)
	disk := layout.DiskSize(i.Format, head)
	if i.Format == Raw {
		disk = i.MinSize()
	}
	switch {
	case i.maxSize > 0 && disk > i.maxSize && i.Format != "vpc": // QEMU may round a VHD down to cylinders
		return nil, tooLarge
	case i.Format != Raw:
		return limitFor(r, disk), nil
	case i.maxSize > 0:
		return unwrap.Limit(r, i.maxSize, tooLarge), nil
	}
	return r, nil
}
