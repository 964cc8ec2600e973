package disk

import (
	"cmp"
	"errors"
	"io"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/storage/disk/aio"
)

// maxReadFiles bounds the descriptors that one Reads has open.
const maxReadFiles = 16

// Reads collects direct reads from several files, and submits them to the disk together, with Linux AIO if possible.
// The zero value is empty. The caller must call Finish.
type Reads struct {
	calls []aio.Call
	// direct has a descriptor with O_DIRECT for each file of the calls.
	direct map[directOpener]int
	after  []func()
	err    error
}

type directOpener interface{ OpenDirect() (fd int, err error) }

// Add adds a read of p from f at off, which is complete when Finish returns. The file need not stay open until then.
func (r *Reads) Add(f File, p []byte, off int64) {
	if r.err != nil || len(p) == 0 {
		return
	}
	var err error
	switch kind := f.(type) {
	case interface {
		AddReads(*Reads, []byte, int64) error
	}:
		err = kind.AddReads(r, p, off)
	case directOpener:
		err = r.addCall(kind, p, off)
	case interface{ ReadDirect([]byte, int64) error }:
		err = kind.ReadDirect(p, off)
	default:
		err = errors.ErrUnsupported
	}
	r.err = cmp.Or(r.err, err)
}

func (r *Reads) addCall(f directOpener, p []byte, off int64) (err error) {
	if len(r.calls) == aio.MaxBatch || len(r.direct) == maxReadFiles {
		r.run()
	}
	fd, open := r.direct[f]
	if !open {
		if fd, err = f.OpenDirect(); err != nil {
			return err
		}
		if r.direct == nil {
			r.direct = map[directOpener]int{}
		}
		r.direct[f] = fd
	}
	r.calls = append(r.calls, aio.Call{FD: fd, Into: p, Off: off, Err: aio.ErrRefused})
	return nil
}

// Then registers a function that Finish calls after all reads have ended.
func (r *Reads) Then(do func()) { r.after = append(r.after, do) }

// Finish waits for all reads, and returns the first error.
func (r *Reads) Finish() error {
	r.run()
	for _, do := range r.after {
		do()
	}
	return r.err
}

func (r *Reads) run() {
	if len(r.calls) > 1 {
		aio.Do(r.calls)
	}
	for _, c := range r.calls {
		if c.Err == aio.ErrRefused {
			var n int
			n, c.Err = unix.Pread(c.FD, c.Into, c.Off)
			if c.Err == nil && n < len(c.Into) {
				c.Err = io.ErrUnexpectedEOF
			}
		}
		r.err = cmp.Or(r.err, c.Err)
	}
	for _, fd := range r.direct {
		_ = unix.Close(fd) // It was only read.
	}
	clear(r.direct)
	r.calls = r.calls[:0]
}
