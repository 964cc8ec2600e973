package vdisk

import (
	"fmt"
	"io"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/volume"
)

// Disk is an open volume. All methods may be called concurrently, which is the way to have several requests
// in flight. Offsets and lengths are in bytes, at any alignment. The backend works on the caller's buffer, and
// only until the call returns.
//
// Once another owner has taken the volume over, IO fails with backend.ErrStaleEpoch. After Close, it fails
// with backend.ErrClosed.
type Disk struct {
	store    *Store
	name     string
	readOnly bool

	// life is held shared by each call.
	life   sync.RWMutex
	handle *gateway.Handle // nil after Close
}

// ReadAt implements io.ReaderAt. It returns io.EOF only if the volume ends before p is full.
func (d *Disk) ReadAt(p []byte, off int64) (int, error) {
	d.life.RLock()
	defer d.life.RUnlock()
	if err := d.check(backend.OpRead, off, 0); err != nil {
		return 0, err
	}
	within := min(int64(len(p)), max(0, d.handle.Info().Size-off))
	n, err := d.transfer(backend.OpRead, p[:within], off)
	if err == nil && n < len(p) {
		err = io.EOF
	}
	return n, err
}

// WriteAt implements io.WriterAt. A write that would pass the end of the volume writes nothing, and fails with
// backend.ErrInvalid. In a data directory, a write survives a power cut only after Sync.
func (d *Disk) WriteAt(p []byte, off int64) (int, error) {
	d.life.RLock()
	defer d.life.RUnlock()
	if err := d.check(backend.OpWrite, off, int64(len(p))); err != nil {
		return 0, err
	}
	return d.transfer(backend.OpWrite, p, off)
}

// Trim frees a range, which then reads as zeros. CurveBS cannot: backend.ErrNotSupported.
func (d *Disk) Trim(off, length int64) error {
	d.life.RLock()
	defer d.life.RUnlock()
	if err := d.check(backend.OpTrim, off, length); err != nil {
		return err
	}
	return d.do(backend.OpTrim, off, length, nil)
}

// Sync makes every change durable that has returned.
func (d *Disk) Sync() error {
	d.life.RLock()
	defer d.life.RUnlock()
	if err := d.check(backend.OpFlush, 0, 0); err != nil || d.readOnly {
		return err
	}
	return d.do(backend.OpFlush, 0, 0, nil)
}

// Size returns the size of the volume. If the volume is resized elsewhere, it grows about a second later.
func (d *Disk) Size() (int64, error) {
	d.life.RLock()
	defer d.life.RUnlock()
	if d.handle == nil {
		return 0, fmt.Errorf("size of volume %q: %w", d.name, backend.ErrClosed)
	}
	return d.handle.Info().Size, nil
}

// Close waits for the calls in progress, syncs, and gives the volume up. It may be repeated.
func (d *Disk) Close() (err error) {
	d.life.Lock()
	defer d.life.Unlock()
	if d.handle == nil {
		return nil
	}
	if !d.readOnly {
		err = d.do(backend.OpFlush, 0, 0, nil) // Release would only log the error
	}
	d.handle.Release()
	d.handle = nil
	d.store.forget(d)
	return err
}

// check returns why a call is refused as a whole, or nil.
func (d *Disk) check(op backend.OpKind, off, length int64) error {
	switch {
	case d.handle == nil:
		return d.failed(op, off, length, backend.ErrClosed)
	case op.Changes() && d.readOnly:
		return d.failed(op, off, length, backend.ErrReadOnly)
	case off < 0 || length < 0:
		return d.failed(op, off, length, fmt.Errorf("%w: negative offset or length", backend.ErrInvalid))
	case op.Changes() && off > d.handle.Info().Size-length:
		return d.failed(op, off, length, volume.ErrOutOfRange)
	}
	return nil
}

func (d *Disk) failed(op backend.OpKind, off, length int64, err error) error {
	if op == backend.OpFlush {
		return fmt.Errorf("sync volume %q: %w", d.name, err)
	}
	return fmt.Errorf("%v of %d bytes at %d of volume %q: %w", op, length, off, d.name, err)
}

// transfer reads or writes p, in requests no larger than those of other front ends. It returns how many bytes
// are done.
func (d *Disk) transfer(op backend.OpKind, p []byte, off int64) (n int, err error) {
	for n < len(p) {
		part := p[n:]
		if len(part) > gateway.MaxBuffer {
			// A write may end between two requests, so they meet at a block boundary, never inside a sector.
			part = part[:gateway.MaxBuffer-(off+int64(n))&(backend.ChecksumBlock-1)]
		}
		if err := d.do(op, off+int64(n), int64(len(part)), part); err != nil {
			return n, err
		}
		n += len(part)
	}
	return n, nil
}

// call is a request that a goroutine waits for.
type call struct {
	volume.Request
	done sync.WaitGroup // a pooled channel would break callers that test with testing/synctest
}

var calls = sync.Pool{New: func() any { return new(call) }}

// RequestDone implements volume.Completer.
func (c *call) RequestDone(*volume.Request) { c.done.Done() }

// do serves one request. It takes no gateway.Buffer, as the memory is the caller's.
func (d *Disk) do(op backend.OpKind, off, length int64, data []byte) error {
	c := calls.Get().(*call)
	c.Op, c.Off, c.Len, c.Data, c.Done = op, off, length, data, c
	if !d.handle.Try(&c.Request) {
		c.done.Add(1)
		d.handle.Submit(&c.Request)
		c.done.Wait()
	}
	err := c.Err
	c.Reset()
	calls.Put(c)
	if err != nil {
		return d.failed(op, off, length, err)
	}
	return nil
}
