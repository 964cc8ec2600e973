// Package copier copies a range of bytes from a source to a sink. It is the loop of every job that copies a volume: flatten,
// rollback, restore, import, export, copy, move and mirror.
//
//	List ─► pieces ─► a window of them: Read ─► runs of data ─► Write
//	  │                                   └───► runs of zeros ─► Zero
//	  └─ after each round: all pieces have ended ─► Commit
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

// writebackBytes is how much is read before Writeback is called again.
const writebackBytes = 32 << 20

// Unknown is the End of a stream.
const Unknown = math.MaxInt64

// Job is one copy. Read, Write and Zero are called concurrently, and the other functions are not, except for Writeback.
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
	// Piece is the largest size of a piece of data, and no such piece crosses a multiple of it. Pieces are started in
	// order. Up to Depth times Piece bytes are in flight at a time, so there are more pieces if they are small.
	Piece int64
	Depth int
	// Weigh, if not nil, returns how many bytes the piece at an offset counts as, in place of its length.
	Weigh func(off int64) int64
	// Rate limits the bytes that are written in a second, unless it is 0.
	Rate int64
	// Writeback, if not nil, makes the sink empty its cache. One call at a time runs beside the copy. Otherwise the disk
	// would be idle until the last flush.
	Writeback func(context.Context) error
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
	r.window = newWindow(int64(r.Depth) * r.Piece)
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
		p, err := r.peek(ctx)
		if err != nil {
			return err
		} else if p.Kind != Same {
			total += p.Length
		}
		r.skip(p.Length)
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
	window *window
	// next is where the next piece begins, and ahead has the extents from there on that List has returned so far.
	next  int64
	ahead []Extent
	// read counts the bytes of this round.
	read atomic.Int64
	// unflushed counts the bytes since the last call of Writeback began, and writingBack is set until that ends.
	unflushed   atomic.Int64
	writingBack atomic.Bool
	mu          sync.Mutex // guards lost, and is held during Done
	lost        []Range
}

// round starts pieces until a checkpoint is due, and waits for them.
func (r *run) round(ctx context.Context) error {
	pieces, running := errgroup.WithContext(ctx)
	err := r.startPieces(running, pieces)
	return cmp.Or(pieces.Wait(), err)
}

func (r *run) startPieces(ctx context.Context, pieces *errgroup.Group) error {
	began := time.Now()
	r.read.Store(0)
	for r.next < r.End && !r.checkpointDue(began) {
		off := r.next
		p, err := r.peek(ctx)
		if err != nil {
			return err
		} else if p.Kind == Same {
			r.skip(p.Length)
			continue
		}
		bytes := min(p.Length, r.Piece)
		if r.Weigh != nil {
			bytes = r.Weigh(off)
		}
		leave, err := r.window.enter(ctx, bytes)
		if err != nil {
			return err
		} else if r.checkpointDue(began) { // The wait may have been long.
			leave()
			break
		}
		r.writeBackIfDue(ctx, pieces)
		r.skip(p.Length)
		pieces.Go(func() error {
			defer leave()
			return r.copy(ctx, off, p)
		})
	}
	return nil
}

// writeBackIfDue starts Writeback in a group.
func (r *run) writeBackIfDue(ctx context.Context, group *errgroup.Group) {
	if r.Writeback == nil || r.unflushed.Load() < writebackBytes || r.writingBack.Swap(true) {
		return
	}
	r.unflushed.Store(0)
	group.Go(func() error {
		defer r.writingBack.Store(false)
		return r.Writeback(ctx)
	})
}

// peek returns the next piece.
func (r *run) peek(ctx context.Context) (p Extent, err error) {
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
	return p, nil
}

// skip goes past the piece that peek has returned.
func (r *run) skip(length int64) {
	if length == 0 { // the end of a stream
		return
	}
	r.next += length
	r.ahead[0].Length -= length
	if r.ahead[0].Length == 0 {
		r.ahead = r.ahead[1:]
	}
}

// copy copies a piece. If the source cannot read it, it tries each half, so that a bad block costs only itself.
func (r *run) copy(ctx context.Context, off int64, p Extent) error {
	if p.Kind == Zeros {
		return r.count(p.Length, r.zero(ctx, off, p.Length))
	}
	lost, err := r.Read(ctx, off, p.Length, func(data []byte, off int64) error {
		r.read.Add(int64(len(data)))
		r.unflushed.Add(int64(len(data)))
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

// put writes data to the sink. Unless Thick is set, runs of zero blocks go to Zero instead. The runs are written
// concurrently, as far as the window has helpers.
func (r *run) put(ctx context.Context, data []byte, off int64) (err error) {
	if r.Thick {
		return r.Write(ctx, data, off)
	}
	var helpers errgroup.Group
	for at := 0; at < len(data) && err == nil; {
		n, zeros := firstRun(data[at:])
		part, off := data[at:][:n], off+int64(at)
		write := func() error { return r.Write(ctx, part, off) }
		if zeros {
			write = func() error { return r.zero(ctx, off, int64(n)) }
		}
		at += n
		if at == len(data) || zeros && r.Zero == nil || !r.window.help(&helpers, write) {
			err = write()
		}
	}
	return cmp.Or(helpers.Wait(), err)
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
