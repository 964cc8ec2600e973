package filesys

import (
	"cmp"
	"errors"
	"io"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend/disk"
	"github.com/opencurve/curve-nbd/backend/internal/aio"
)

// maxReadFiles bounds the descriptors that one Reads has open.
const maxReadFiles = 16

// Small writes after snapshots cut what a read needs of the oldest file into dozens of ranges. A request costs the kernel and
// the disk more than a few more blocks do, so ranges that follow each other closely are read as one. The gaps between them
// go to a sink. Each gap has its own part of the sink, because btrfs verifies its checksums in the memory that was read into.
const (
	maxGap    = 32 << 10
	sinkBytes = 256 << 10
	// maxBuffers is those of one call. It is well below the kernel's limit of 1024.
	maxBuffers = 256
)

var sinks = sync.Pool{New: func() any { return new(disk.AlignedBuffer(sinkBytes)) }}

// Reads makes several calls of ReadDirect at the same time, as far as the files allow. The zero value is empty. Finish
// must be called.
type Reads struct {
	calls []aio.Call
	// last has the index of the newest call for each file. The calls of a file share a descriptor with O_DIRECT.
	last map[directOpener]int
	// sink is as long as the gaps of the calls are together.
	sink  *[]byte
	after []func()
	err   error
}

type directOpener interface{ OpenDirect() (fd int, err error) }

// Add has p filled by the time that Finish returns. The file need not stay open.
func (r *Reads) Add(f disk.File, p []byte, off int64) {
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
	i, open := r.last[f]
	if open && r.extend(&r.calls[i], p, off) {
		return nil
	}
	if len(r.calls) == aio.MaxBatch || !open && len(r.last) == maxReadFiles {
		r.run()
		open = false
	}
	call := aio.Call{Into: [][]byte{p}, Off: off, Err: aio.ErrRefused}
	if open {
		call.FD = r.calls[i].FD
	} else if call.FD, err = f.OpenDirect(); err != nil {
		return err
	}
	if r.last == nil {
		r.last = map[directOpener]int{}
	}
	r.last[f], r.calls = len(r.calls), append(r.calls, call)
	return nil
}

// extend has c read p at off too, if that is shortly after its end, and reports whether it did.
func (r *Reads) extend(c *aio.Call, p []byte, off int64) bool {
	gap := off - c.Off - c.Len()
	if gap < 0 || gap > maxGap || len(c.Into)+2 > maxBuffers {
		return false
	}
	if gap > 0 {
		if r.sink == nil {
			r.sink = sinks.Get().(*[]byte)
		}
		used := int64(len(*r.sink))
		if used+gap > sinkBytes {
			return false
		}
		*r.sink = (*r.sink)[:used+gap]
		c.Into = append(c.Into, (*r.sink)[used:])
	}
	c.Into = append(c.Into, p)
	return true
}

// Then has Finish call do when the data is there.
func (r *Reads) Then(do func()) { r.after = append(r.after, do) }

// Finish returns the first error of all reads.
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
			if n, c.Err = unix.Preadv(c.FD, c.Into, c.Off); c.Err == nil && int64(n) < c.Len() {
				c.Err = io.ErrUnexpectedEOF
			}
		}
		r.err = cmp.Or(r.err, c.Err)
	}
	for _, i := range r.last {
		_ = unix.Close(r.calls[i].FD) // It was only read.
	}
	if r.sink != nil {
		*r.sink = (*r.sink)[:0]
		sinks.Put(r.sink)
	}
	clear(r.last)
	r.calls, r.sink = r.calls[:0], nil
}
