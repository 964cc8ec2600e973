// Package copier copies a range of bytes from a source to a sink. It is the loop of every job that copies a volume: flatten,
// rollback, restore, import, export, copy, move and mirror.
//
//	List ─► pieces ─► Depth workers: Read ─► runs of data ─► Write
//	  │                                └───► runs of zeros ─► Zero
//	  └─ after each round: all workers have ended ─► Commit
//
// A job says what its source and its sink are. The copier finds the zeros, narrows down and lists what cannot be read, and
// decides what a checkpoint may claim. Its memory does not grow with the size of the range.
package copier

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/backend"
)

// BlockSize is the unit in which the copier looks for zeros and for unreadable data.
const BlockSize = backend.ChecksumBlock

// maxZeros bounds one call of Zero, so that progress is seen.
const maxZeros = 1 << 30

// Unknown is the End of a stream.
const Unknown = math.MaxInt64

// Job is one copy. Read, Write and Zero are called concurrently, and the other functions are not.
type Job struct {
	// From is where the copy begins or resumes, and End is the offset at which it ends.
	From Checkpoint
	End  int64
	// List describes the beginning of a range, in at least one extent. If End is Unknown, it ends the copy with io.EOF.
	List  func(ctx context.Context, off, length int64) ([]Extent, error)
	Read  Reader
	Write func(ctx context.Context, data []byte, off int64) error
	// Zero is nil for a sink that reads as zeros already.
	Zero func(ctx context.Context, off, length int64) error
	// Thick makes the copier write zeros that it has read like other data, so that they stay allocated.
	Thick bool
	// Piece is the largest size of a piece of data, and no such piece crosses a multiple of it. Up to Depth pieces are
	// in flight at a time, and they are started in order.
	Piece int64
	Depth int
	// Rate limits the bytes that are written in a second, unless it is 0.
	Rate int64
	// Commit must make the sink durable, and then store the checkpoint. It may be nil. It is called at the end, and
	// also whenever Interval has passed or IntervalBytes have been read, unless these are 0.
	Commit        func(context.Context, Checkpoint) error
	Interval      time.Duration
	IntervalBytes int64
	// Done, if not nil, receives how many more bytes of Data or Zeros are done. It must not block.
	Done func(bytes int64)
}

// Checkpoint says that everything before Next has been copied, except for Lost.
type Checkpoint struct {
	Next int64
	Lost Damage
}

// Run copies, and returns when no piece is in flight any more. Unreadable data is not an error; the result lists it in
// Lost.
func (j Job) Run(ctx context.Context) (Checkpoint, error) {
	r := &run{Job: j.limited(), next: j.From.Next}
	for r.next < r.End {
		if err := r.round(ctx); err != nil {
			return r.From, err
		}
		slices.SortFunc(r.lost, func(a, b Range) int { return cmp.Compare(a.Offset, b.Offset) })
		r.From.Lost.Add(r.lost...)
		r.From.Next, r.lost = r.next, nil
		if r.Commit != nil {
			if err := r.Commit(ctx, r.From); err != nil {
				return r.From, err
			}
		}
	}
	return r.From, nil
}

// limited applies Rate. The pieces that are under way then take at most about a second, so checkpoints stay on time.
func (j Job) limited() Job {
	if j.Rate <= 0 {
		return j
	}
	j.Piece = min(j.Piece, max(1, j.Rate/int64(j.Depth)/BlockSize)*BlockSize)
	j.Depth = int(min(int64(j.Depth), max(1, j.Rate/j.Piece)))
	limiter, write := rate.NewLimiter(rate.Limit(j.Rate), int(j.Piece)), j.Write
	j.Write = func(ctx context.Context, data []byte, off int64) error {
		if err := limiter.WaitN(ctx, len(data)); err != nil {
			return err
		}
		return write(ctx, data, off)
	}
	return j
}

// RunCounted is Run with progress reports that include the total. It lists the source twice, first to count, because
// the list may be too long to keep.
func (j Job) RunCounted(ctx context.Context, progress func(done, total int64)) error {
	var done, total int64
	for r := (&run{Job: j, next: j.From.Next}); r.next < r.End; {
		p, err := r.take(ctx)
		if err != nil {
			return err
		} else if p.Kind != Same {
			total += p.Length
		}
	}
	progress(0, total)
	j.Done = func(bytes int64) {
		done += bytes
		progress(min(done, total), total)
	}
	_, err := j.Run(ctx)
	return err
}

type run struct {
	Job
	// next is where the next piece begins, and ahead has the extents from there on that List has returned so far.
	next  int64
	ahead []Extent
	// read counts the bytes of this round.
	read atomic.Int64
	mu   sync.Mutex // guards lost, and is held during Done
	lost []Range
}

// round starts pieces until a checkpoint is due, and waits for them.
func (r *run) round(ctx context.Context) (err error) {
	pieces, running := errgroup.WithContext(ctx)
	slots, began := make(chan struct{}, r.Depth), time.Now()
	r.read.Store(0)
	for r.next < r.End && err == nil {
		slots <- struct{}{}
		if r.checkpointDue(began) {
			break
		}
		off, p := r.next, Extent{}
		if p, err = r.take(running); err != nil || p.Kind == Same {
			<-slots
			continue
		}
		pieces.Go(func() error {
			defer func() { <-slots }()
			return r.copy(running, off, p)
		})
	}
	return cmp.Or(pieces.Wait(), err)
}

// take returns the next piece.
func (r *run) take(ctx context.Context) (p Extent, err error) {
	if err = context.Cause(ctx); err == nil && len(r.ahead) == 0 {
		r.ahead, err = r.List(ctx, r.next, r.End-r.next)
	}
	switch {
	case err == io.EOF && r.End == Unknown:
		r.End = r.next
		return Extent{Kind: Same}, nil
	case err != nil:
		return p, err
	case len(r.ahead) == 0 || r.ahead[0].Length <= 0:
		return p, fmt.Errorf("the source describes nothing at offset %d: %w", r.next, io.ErrNoProgress)
	}
	p = r.ahead[0]
	p.Length = min(p.Length, r.End-r.next, [...]int64{Data: r.Piece - r.next%r.Piece, Zeros: maxZeros, Same: p.Length}[p.Kind])
	r.ahead[0].Length -= p.Length
	if r.ahead[0].Length == 0 {
		r.ahead = r.ahead[1:]
	}
	r.next += p.Length
	return p, nil
}

// copy copies a piece. If the source cannot read it, it tries each half, so that a bad block costs only itself.
func (r *run) copy(ctx context.Context, off int64, p Extent) error {
	if p.Kind == Zeros {
		return r.count(p.Length, r.zero(ctx, off, p.Length))
	}
	lost, err := r.Read(ctx, off, p.Length, func(data []byte, off int64) error {
		r.read.Add(int64(len(data)))
		return r.count(int64(len(data)), r.put(ctx, data, off))
	})
	if half := (p.Length/2 + BlockSize - 1) / BlockSize * BlockSize; errors.Is(err, ErrUnreadable) && p.Length > BlockSize {
		if err := r.copy(ctx, off, Extent{half, Data}); err != nil {
			return err
		}
		return r.copy(ctx, off+half, Extent{p.Length - half, Data})
	} else if errors.Is(err, ErrUnreadable) {
		lost, err = []Range{{off, p.Length}}, nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lost = append(r.lost, lost...)
	return err
}

func (r *run) count(bytes int64, err error) error {
	if err == nil && r.Done != nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.Done(bytes)
	}
	return err
}

// put writes data to the sink. Unless Thick is set, runs of zero blocks go to Zero instead.
func (r *run) put(ctx context.Context, data []byte, off int64) (err error) {
	if r.Thick {
		return r.Write(ctx, data, off)
	}
	for len(data) > 0 && err == nil {
		n, zeros := firstRun(data)
		if zeros {
			err = r.zero(ctx, off, int64(n))
		} else {
			err = r.Write(ctx, data[:n], off)
		}
		data, off = data[n:], off+int64(n)
	}
	return err
}

func (r *run) zero(ctx context.Context, off, length int64) error {
	if r.Zero == nil {
		return nil
	}
	return r.Zero(ctx, off, length)
}

var zeroBlock [BlockSize]byte

// firstRun returns the length of the first run of blocks in data that are all zero or all not, and which of the two it
// is.
func firstRun(data []byte) (n int, zeros bool) {
	for block := range slices.Chunk(data, BlockSize) {
		is := bytes.Equal(block, zeroBlock[:len(block)])
		if n > 0 && is != zeros {
			break
		}
		n, zeros = n+len(block), is
	}
	return n, zeros
}

// checkpointDue reports whether the round that began at that time has lasted or read enough.
func (r *run) checkpointDue(began time.Time) bool {
	return r.Interval > 0 && time.Since(began) >= r.Interval || r.IntervalBytes > 0 && r.read.Load() >= r.IntervalBytes
}
