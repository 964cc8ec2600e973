package vhost

import (
	"encoding/binary"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/vhost/internal/guest"
	"github.com/opencurve/curve-nbd/vhost/internal/wire"
	"github.com/opencurve/curve-nbd/volume"
)

var (
	errUnsupported = fmt.Errorf("%w: a request of the guest", backend.ErrNotSupported)
	errMalformed   = fmt.Errorf("%w: a request has a wrong length", backend.ErrInvalid)
	errUnshared    = fmt.Errorf("%w: a request has a buffer outside of the shared memory, and fails: share all of the guest's memory, also what is hot-plugged", backend.ErrInvalid)
)

// request is a block request of the guest. Its payload passes through a buffer of the gateway, in pieces of at most
// gateway.MaxBuffer. The store must never see the guest's own memory: it computes checksums in a second pass, and a
// guest that changed its buffer in between would leave a block that can no longer be read. Windows even repeats one
// page within a read.
type request struct {
	// piece is the part of the request that is at the volume, or was there last.
	piece  volume.Request
	buffer *gateway.Buffer
	// submitted says that piece was submitted, and that its outcome was not used yet.
	submitted bool

	queue *queue
	head  uint16
	chain guest.Chain
	began time.Time
	// op is 0 for a request that does not concern the volume.
	op    backend.OpKind
	flags backend.Flags
	// off and length are the whole range in bytes, of which done are served.
	off, length, done int64
	// written is how many bytes were written to the guest's buffers.
	written int64
}

var requests = sync.Pool{New: func() any { return new(request) }}

// decode reads what the guest asks for. It answers a request for the serial number itself.
func (r *request) decode(d *device) error {
	r.op, r.flags, r.off, r.length, r.done, r.written = 0, 0, 0, 0, 0, 0
	var header [wire.RequestHeaderSize]byte
	if r.chain.Out.Len < wire.RequestHeaderSize {
		return errMalformed
	} else if !r.chain.Out.Read(&d.memory, header[:]) {
		return errUnshared
	}
	sector := binary.LittleEndian.Uint64(header[8:])
	var err error
	switch kind := binary.LittleEndian.Uint32(header[:]); kind {
	case wire.TypeRead:
		r.op, r.length = backend.OpRead, r.chain.In.Len
	case wire.TypeWrite:
		r.op, r.length = backend.OpWrite, r.chain.Out.Len
	case wire.TypeFlush:
		r.op, sector = backend.OpFlush, 0
	case wire.TypeDiscard, wire.TypeWriteZeroes:
		sector, err = r.decodeRange(kind, &d.memory)
	case wire.TypeGetID:
		r.written = min(r.chain.In.Len, wire.SerialSize)
		if !r.chain.In.Write(&d.memory, d.volume.serial[:r.written]) {
			return errUnshared
		}
		return nil
	default:
		return errUnsupported
	}
	if r.op.Changes() && d.features&wire.FeatureFlush == 0 { // such a guest assumes that the disk has no write cache
		r.flags |= backend.FlagFUA
	}
	if r.payload() == 0 {
		r.chain.DropBuffers()
	}
	r.off = int64(sector) * wire.SectorSize
	switch {
	case err != nil:
		return err
	case r.length%wire.SectorSize != 0:
		return errMalformed
	case sector > math.MaxInt64/wire.SectorSize:
		return volume.ErrOutOfRange
	case r.op.Changes() && d.disk.ReadOnly:
		return gateway.ErrReadOnly
	case r.length > gateway.MaxBuffer: // no piece may be written of a request that ends past the volume
		return d.volume.Check(&volume.Request{Op: r.op, Flags: r.flags, Off: r.off, Len: r.length})
	}
	return nil
}

// decodeRange reads the one range of a discard or a write of zeroes, and returns its first sector.
func (r *request) decodeRange(kind uint32, m *guest.Memory) (sector uint64, err error) {
	r.op = backend.OpZero
	if kind == wire.TypeDiscard {
		r.op = backend.OpTrim
	}
	var b [wire.RangeSize]byte
	if r.chain.Out.Len > wire.RangeSize {
		return 0, errUnsupported
	} else if r.chain.Out.Len < wire.RangeSize {
		return 0, errMalformed
	} else if !r.chain.Out.Read(m, b[:]) {
		return 0, errUnshared
	}
	le := binary.LittleEndian
	sectors, flags := le.Uint32(b[8:]), le.Uint32(b[12:])
	switch {
	case flags&^wire.FlagUnmap != 0, flags != 0 && r.op == backend.OpTrim:
		return 0, errUnsupported
	case sectors > maxRangeSectors:
		return 0, errMalformed
	case flags == 0 && r.op == backend.OpZero:
		r.flags = backend.FlagNoHole
	}
	r.length = int64(sectors) * wire.SectorSize
	return le.Uint64(b[:]), nil
}

// payload is the size of the buffer that the next piece needs.
func (r *request) payload() int64 {
	if r.op != backend.OpRead && r.op != backend.OpWrite {
		return 0
	}
	return min(r.length-r.done, gateway.MaxBuffer)
}

// fillPiece prepares the next piece in the request's buffer.
func (r *request) fillPiece(m *guest.Memory) error {
	p := &r.piece
	p.Reset()
	p.Op, p.Flags, p.Off, p.Len, p.Arrived, p.Done = r.op, r.flags, r.off+r.done, r.length, r.began, r
	if n := r.payload(); n > 0 {
		if r.op == backend.OpRead {
			r.queue.device.volume.PrepareRead(r.buffer, p.Off, n)
		}
		p.Len, p.Data = n, r.buffer.Data[:n]
	}
	if r.done > 0 {
		p.Arrived = time.Time{} // or a long request would look like a stall
	}
	if r.op == backend.OpWrite && !r.chain.Out.Read(m, p.Data) {
		return errUnshared
	}
	return nil
}

// usePiece takes the outcome of a piece.
func (r *request) usePiece(m *guest.Memory) error {
	p := &r.piece
	if p.Err != nil {
		return p.Err
	}
	r.done += p.Len
	if r.op == backend.OpRead {
		if !r.chain.In.Write(m, p.Data) {
			return errUnshared
		}
		r.written = r.done
	}
	return nil
}

func (r *request) releaseBuffer() {
	if r.buffer != nil {
		r.buffer.Release()
		r.buffer, r.piece.Data = nil, nil
	}
}

func (r *request) recycle() {
	r.chain.DropBuffers()
	r.queue = nil
	requests.Put(r)
}

// RequestDone implements volume.Completer.
func (r *request) RequestDone(*volume.Request) { r.queue.post(r) }
