package lazyimport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/nbd/client"
)

const (
	blockSize = backend.ChecksumBlock
	// maxCalls bounds the calls in flight on a connection, and so the memory that abandoned calls still hold.
	maxCalls = 32
	// maxRead is the longest read for a server that names no limit.
	maxRead = 1 << 20
	// maxStatus is how many bytes one block status asks about.
	maxStatus = 1 << 30
	// maxSize keeps the arithmetic on offsets from overflowing. No volume is that large.
	maxSize = 1 << 62
	// silenceLimit is how long a server may answer nothing before it is dialled again. A slow server is not silent.
	silenceLimit = 20 * time.Second
	// goodbyeTimeout is how long a server may take to answer the last calls and close the connection.
	goodbyeTimeout = time.Second
)

var errSilent = errors.New("it does not answer")

// export is what an import may use of a client.Conn. It has no method that changes data.
type export interface {
	Export() client.Export
	Contexts() []client.MetaContext
	Read(ctx context.Context, p []byte, off uint64, flags client.CommandFlags) error
	BlockStatus(ctx context.Context, off, length uint64, flags client.CommandFlags) ([]client.Extent, error)
	Disconnect(ctx context.Context) error
	Close() error
}

type dialer func(context.Context, client.Target) (export, error)

func dialNBD(ctx context.Context, t client.Target) (export, error) {
	return client.Open(ctx, t, client.Options{Identify: true})
}

// connection reads any range of an export, within the server's limits on requests. Methods may be called concurrently.
type connection struct {
	export export
	about  client.Export
	size   int64
	calls  *semaphore.Weighted
	silent atomic.Bool

	mu       sync.Mutex // guards the fields below
	inFlight int
	// watchdog closes the connection. It runs while requests are in flight, and each answer resets it.
	watchdog *time.Timer
}

func (dial dialer) connect(ctx context.Context, uri string) (*connection, error) {
	target, err := ParseURI(uri)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, silenceLimit)
	defer cancel()
	e, err := dial(ctx, target)
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("%w (without --shared 0, qemu-nbd serves one client at a time)", errSilent)
	}
	if err != nil {
		return nil, err
	}
	about := e.Export()
	if about.Size == 0 || about.Size > maxSize {
		return nil, errors.Join(fmt.Errorf("%w: the export has %d bytes", backend.ErrInvalid, about.Size), e.Close())
	}
	c := &connection{export: e, about: about, size: int64(about.Size), calls: semaphore.NewWeighted(maxCalls)}
	c.watchdog = time.AfterFunc(silenceLimit, func() {
		c.silent.Store(true)
		_ = e.Close()
	})
	c.watchdog.Stop()
	return c, nil
}

// close ends the connection, and waits for the calls in flight. It gives the server a moment to answer them first, since
// nbdkit 1.32 can abort if a client hangs up in the middle of an answer. It may be repeated.
func (c *connection) close() {
	ctx, cancel := context.WithTimeout(context.Background(), goodbyeTimeout)
	defer cancel()
	_ = c.export.Disconnect(ctx) // It closes the connection in any case, and nothing was written.
	_ = c.calls.Acquire(context.Background(), maxCalls)
	c.calls.Release(maxCalls)
}

// call makes one request. NBD cannot cancel a request except by closing the connection, which others use too. So if ctx
// ends, the request continues in the background, and the caller must not touch its buffer again.
func (c *connection) call(ctx context.Context, request func(context.Context) error) error {
	if err := c.calls.Acquire(ctx, 1); err != nil {
		return err
	}
	return waits.Call(ctx, nil, func() error {
		defer c.calls.Release(1)
		c.count(1)
		defer c.count(-1)
		err := request(context.Background())
		if err != nil && c.silent.Load() {
			return errSilent
		}
		return err
	})
}

// count tells the watchdog that a request has begun (1) or ended (-1).
func (c *connection) count(step int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.inFlight += step
	if c.inFlight == 0 {
		c.watchdog.Stop()
	} else if step < 0 || c.inFlight == 1 {
		c.watchdog.Reset(silenceLimit)
	}
}

// unit is the size that the server wants requests aligned to.
func (c *connection) unit() int64 { return int64(cmp.Or(c.about.Blocks.Min, 512)) }

// read returns a range of the export in a new buffer.
func (c *connection) read(ctx context.Context, off, end int64) ([]byte, error) {
	from, to := roundDown(off, c.unit()), min(roundUp(end, c.unit()), c.size)
	longest := roundDown(int64(cmp.Or(c.about.Blocks.Max, maxRead)), c.unit())
	data := make([]byte, to-from)
	for at := from; at < to; at += longest {
		part := data[at-from : min(at+longest, to)-from]
		if err := c.call(ctx, func(ctx context.Context) error { return c.export.Read(ctx, part, uint64(at), 0) }); err != nil {
			return nil, err
		}
	}
	return data[off-from : end-from], nil
}

// extents describes the beginning of a range, in at least one extent. Holes are the whole blocks for which the server
// promises zeros. Each extent ends at the border of a block, or at end.
func (c *connection) extents(ctx context.Context, off, end int64) (found []backend.Extent, _ error) {
	unit := max(c.unit(), blockSize)
	at := roundDown(off, unit)
	end = min(end, at+maxStatus)
	allData, to := []backend.Extent{{Length: end - off}}, min(roundUp(end, unit), c.size)
	if len(c.export.Contexts()) == 0 {
		return allData, nil
	}
	var status []client.Extent
	err := c.call(ctx, func(ctx context.Context) (err error) {
		status, err = c.export.BlockStatus(ctx, uint64(at), uint64(to-at), 0)
		return err
	})
	if isRefusal(err) {
		return allData, nil
	} else if err != nil {
		return nil, err
	}
	extend := func(until int64, hole bool) {
		until = min(until, end)
		if until > off {
			found, off = backend.AppendExtent(found, until-off, hole), until
		}
	}
	for _, e := range status {
		at += int64(min(e.Length, uint64(to-at)))
		if c.readsAsZeros(e) {
			extend(roundDown(at, blockSize), true)
		} else {
			extend(roundUp(at, blockSize), false)
		}
	}
	if len(found) == 0 { // The answer has ended within the first block.
		extend(roundUp(off+1, blockSize), false)
	}
	return found, nil
}

// readsAsZeros says whether an extent need not be read. In NBD the flag for a hole promises nothing. But the holes of
// our own gateways read as zeros until the volume is written, also on CurveBS, where they lack the flag for zeros.
func (c *connection) readsAsZeros(e client.Extent) bool {
	return e.Flags&client.StateZero != 0 || e.Flags&client.StateHole != 0 && c.about.Identity != ""
}

// isRefusal says whether the server has answered a request with an error, which leaves the connection usable.
func isRefusal(err error) bool {
	refusal, is := errors.AsType[*client.Error](err)
	return is && refusal.Errno != client.ESHUTDOWN
}

func roundDown(n, unit int64) int64 { return n / unit * unit }
func roundUp(n, unit int64) int64   { return roundDown(n+unit-1, unit) }
