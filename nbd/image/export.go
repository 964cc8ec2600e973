package image

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/nbd/client"
)

const (
	// connections to one export, where the server allows several for writing.
	connections = 4
	// statusLength is how far ahead a server is asked for holes.
	statusLength = 1 << 30
	// closeLimit is how long a server may take to close a connection. It has flushed before.
	closeLimit = time.Minute
	// leaveLimit is the same for a server that was only read.
	leaveLimit = time.Second
)

// Export is an image behind an NBD server.
type Export struct {
	conns []*client.Conn
	next  atomic.Uint32 // of conns
	about client.Export
	// solid is set if the server does not report holes.
	solid bool
	// zeroFlags has the flags of base:allocation that mean that a range reads as zeros. Any one of them suffices.
	zeroFlags uint64

	mu sync.Mutex // guards the fields below
	// ahead is the unused rest of the last block status, which begins at aheadAt. It answers the next Extent at that
	// offset.
	ahead   []client.Extent
	aheadAt int64
}

// OpenExport connects to an export.
func OpenExport(ctx context.Context, t client.Target) (*Export, error) {
	first, err := client.Open(ctx, t, client.Options{})
	if err != nil {
		return nil, err
	}
	e := &Export{conns: []*client.Conn{first}, about: first.Export(), zeroFlags: client.StateZero}
	if e.about.Size > math.MaxInt64 {
		return nil, errors.Join(fmt.Errorf("%w: export of %d bytes", backend.ErrInvalid, e.about.Size), first.Close())
	}
	e.solid = !slices.ContainsFunc(first.Contexts(), func(c client.MetaContext) bool { return c.Name == client.BaseAllocation })
	for e.about.Flags.Has(client.CanMultiConn) && len(e.conns) < connections {
		more, err := client.Open(ctx, t, client.Options{})
		if err != nil {
			break // the server allows no more connections, and fewer are enough
		}
		e.conns = append(e.conns, more)
	}
	return e, nil
}

// Close disconnects in order, and waits until the server has closed the connections.
func (e *Export) Close(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, closeLimit)
	defer cancel()
	var errs []error
	for _, c := range e.conns {
		errs = append(errs, c.Disconnect(ctx))
	}
	return errors.Join(errs...)
}

// leave is Close for an export that was only read. Nothing depends on the server's answer, so a silent server must not
// delay a command that has finished or was interrupted.
func (e *Export) leave(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, leaveLimit)
	defer cancel()
	_ = e.Close(ctx)
	return nil
}

// conn returns one of the connections in turn.
func (e *Export) conn() *client.Conn {
	return e.conns[e.next.Add(1)%uint32(len(e.conns))]
}

// Size implements Source.
func (e *Export) Size() int64 { return int64(e.about.Size) }

// ReadOnly says that the server refuses writes.
func (e *Export) ReadOnly() bool { return e.about.Flags.Has(client.ReadOnly) }

// TrustHoles makes Extent report every hole as zeros. That is right for a gateway of curve-nbd, whose holes read as
// zeros even where it cannot promise that they stay so. Call it before the first Extent.
func (e *Export) TrustHoles() { e.zeroFlags |= client.StateHole }

// Extent implements Source.
func (e *Export) Extent(ctx context.Context, off int64) (length int64, zeros bool, err error) {
	rest := e.Size() - off
	if e.solid {
		return rest, false, nil
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.ahead) == 0 || off != e.aheadAt {
		e.ahead = nil
		found, err := e.conn().BlockStatus(ctx, uint64(off), uint64(min(rest, statusLength)), 0)
		if err != nil {
			return 0, false, err
		}
		e.ahead = found
	}
	for i, x := range e.ahead {
		if is := x.Flags&e.zeroFlags != 0; i == 0 {
			zeros = is
		} else if is != zeros {
			break
		}
		length += int64(min(x.Length, uint64(rest-length)))
		e.ahead = e.ahead[1:]
	}
	e.aheadAt = off + length
	return length, zeros, nil
}

// ReadAt implements Source.
func (e *Export) ReadAt(ctx context.Context, p []byte, off int64) error {
	return e.parts(int64(len(p)), func(from, to int64) error {
		return e.conn().Read(ctx, p[from:to], uint64(off+from), 0)
	})
}

// WriteAt implements Sink. Where the image ends within a block of the server's, zeros fill
// the block up.
func (e *Export) WriteAt(ctx context.Context, p []byte, off int64) error {
	if missing := e.missing(off + int64(len(p))); missing > 0 {
		p = append(slices.Clip(p), make([]byte, missing)...)
	}
	return e.parts(int64(len(p)), func(from, to int64) error {
		return e.conn().Write(ctx, p[from:to], uint64(off+from), 0)
	})
}

// missing returns the number of bytes from end to the end of its block, or of the export.
func (e *Export) missing(end int64) int64 {
	block := max(int64(e.about.Blocks.Min), 1)
	return min((block-end%block)%block, max(e.Size()-end, 0))
}

// parts calls do for ranges that fit one request.
func (e *Export) parts(length int64, do func(from, to int64) error) error {
	most := length
	if e.about.Blocks.Max > 0 {
		most = min(most, int64(e.about.Blocks.Max))
	}
	for from := int64(0); from < length; from += most {
		if err := do(from, min(from+most, length)); err != nil {
			return err
		}
	}
	return nil
}

// ZeroAt implements Sink.
func (e *Export) ZeroAt(ctx context.Context, off, length int64) error {
	if !e.about.Flags.Has(client.SendWriteZeroes) {
		return writeZeros(ctx, e, off, length)
	}
	length += e.missing(off + length)
	for length > 0 {
		n := min(length, maxZeros)
		if err := e.conn().WriteZeroes(ctx, uint64(off), uint64(n), 0); err != nil {
			return err
		}
		off, length = off+n, length-n
	}
	return nil
}

// Flush implements Sink. One connection flushes for all of them.
func (e *Export) Flush(ctx context.Context) error {
	if !e.about.Flags.Has(client.SendFlush) {
		return nil
	}
	return e.conn().Flush(ctx)
}

// Abandon closes the connections at once. Use it when the written data no longer matters.
func (e *Export) Abandon() {
	for _, c := range e.conns {
		_ = c.Close() // an error would say that it was broken before
	}
}
