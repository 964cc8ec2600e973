package target

import (
	"errors"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/nvme/internal/wire"
	"github.com/opencurve/curve-nbd/volume"
)

// operation is an IO command at the gateway that executes it. It has the methods that multipath.Command and
// multipath.ForwardedCommand share.
type operation struct {
	// Request covers all ranges of a deallocation, and its Data has their list.
	volume.Request
	operationState
}

type operationState struct {
	call      *multipath.Call
	namespace *namespace
	blockSize int64
	// medium is set while the command executes.
	medium *medium
	began  time.Time
	status wire.Status
}

func (o *operation) span() multipath.Span {
	if o.Op.Changes() {
		return multipath.Span{Off: o.Off, End: o.Off + o.Len, Effect: true}
	}
	return multipath.Span{}
}

// Plan checks the range. Only the owner can do that, because the host may have learnt on another path that the volume
// has grown.
func (o *operation) Plan() (multipath.Span, bool) {
	o.status = wire.Success
	if o.namespace.endsBefore(o.Off + o.Len) {
		o.status = wire.LBAOutOfRange
	}
	return o.span(), o.status == wire.Success
}

// try executes a planned command on the caller, unless it would have to wait.
func (o *operation) try() bool {
	defer o.call.Leave()
	if o.Op == backend.OpTrim || !o.call.TryEnter(o.span()) {
		return false
	}
	o.medium = o.namespace.acquire()
	if o.medium == nil {
		return false
	} else if !o.medium.Try(&o.Request) {
		o.medium.release()
		return false
	}
	o.complete(o.Len)
	return true
}

func (o *operation) Execute() {
	if o.Err != nil { // an earlier attempt failed, and the volume has since returned to this gateway
		o.Renew()
	}
	o.medium = o.namespace.acquire()
	switch {
	case o.medium == nil:
		o.status = wire.Inaccessible
		o.namespace.Wanted()
		o.call.Executed(true)
	case o.Op == backend.OpTrim:
		go o.deallocate()
	default:
		o.Done, o.Arrived = o, o.began
		o.medium.Submit(&o.Request)
	}
}

// Refuse sets the status for a host that may not use the volume.
func (o *operation) Refuse(err error) {
	o.status = wire.AccessDenied
	if errors.Is(err, backend.ErrReadOnly) {
		o.status = wire.WriteProtected
	}
}

// deallocate trims the ranges, one after the other.
func (o *operation) deallocate() {
	trimmed := int64(0)
	for entry := range slices.Chunk(o.Data, wire.RangeSize) {
		off, length, _ := o.bytes(wire.DecodeRange(entry))
		trimmed += length
		if o.Err == nil && length > 0 {
			o.Err = do(o.medium, &volume.Request{Op: backend.OpTrim, Off: off, Len: length, Wanted: o.Wanted})
		}
	}
	o.complete(trimmed)
	o.call.Executed(o.Err != nil)
}

// maxBlocks is more than any volume has, and keeps sums of bytes from overflowing.
const maxBlocks = 1 << 48

// bytes converts a range of blocks. It returns false if no volume has that range.
func (o *operation) bytes(first, count uint64) (off, length int64, ok bool) {
	return int64(first) * o.blockSize, int64(count) * o.blockSize, first < maxBlocks
}

// do waits for a request.
func do(m *medium, r *volume.Request) error {
	done := make(waits.Done[volume.Request], 1)
	r.Done = done
	m.Submit(r)
	<-done
	return r.Err
}

// RequestDone implements volume.Completer.
func (o *operation) RequestDone(*volume.Request) {
	o.complete(o.Len)
	o.call.Executed(o.Err != nil)
}

// complete turns the outcome into a status, counts it, and releases the medium.
func (o *operation) complete(bytes int64) {
	defer o.medium.release()
	o.status = o.outcome()
	if o.status == wire.Inaccessible {
		return // not counted as a failure, because it is retried
	}
	var tally gateway.Tally
	tally.Add(o.Op, bytes, o.Err)
	o.medium.Count(&tally)
	o.medium.ObserveCommand(o.Op, o.began, volume.Now(), &o.Request)
}

// outcome returns the status of a request. If the volume is not here any more, that is a path error, after which the
// host repeats the command on another path or later.
func (o *operation) outcome() wire.Status {
	switch n := o.namespace; {
	case o.Err == nil:
		return wire.Success
	case n.medium.Load() != o.medium || errors.Is(o.Err, backend.ErrClosed) || o.Unwanted():
		return wire.Inaccessible
	case errors.Is(o.Err, backend.ErrStaleEpoch):
		n.Lost()
		return wire.Inaccessible
	case errors.Is(o.Err, backend.ErrReadOnly):
		return wire.WriteProtected
	case errors.Is(o.Err, backend.ErrNoSpace):
		return wire.CapacityExceeded
	case errors.Is(o.Err, volume.ErrOutOfRange):
		return wire.LBAOutOfRange
	case o.Op == backend.OpRead:
		return wire.ReadError
	}
	return wire.WriteFault
}
