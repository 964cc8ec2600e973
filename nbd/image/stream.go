package image

import (
	"cmp"
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/volume/copier"
)

// growAhead is how much is read ahead of a Sink that has to grow first.
const growAhead = 16 << 20

// FromStream copies all of r to the beginning of dst, and returns the number of bytes. If grow is not nil, it is called
// with the size that dst needs, before data up to that size is written.
func FromStream(ctx context.Context, dst Sink, r io.Reader, o Options, grow func(ctx context.Context, size int64) error) (size int64, err error) {
	in := &inStream{r: r, grow: grow}
	in.buffers.New = func() any { return new(make([]byte, o.piece())) }
	return o.copyTo(ctx, dst, copier.Job{End: copier.Unknown, Depth: workers, List: in.list, Read: in.read})
}

// inStream is a source that has to read its pieces in order to list them.
type inStream struct {
	r     io.Reader
	grow  func(context.Context, int64) error
	ended bool
	// listed has the buffers of the pieces that are not written yet, by offset.
	listed  sync.Map
	buffers sync.Pool
}

func (s *inStream) list(ctx context.Context, off, _ int64) (_ []copier.Extent, err error) {
	end := off
	for !s.ended && (end == off || s.grow != nil && end-off < growAhead) {
		buf, n := s.buffers.Get().(*[]byte), 0
		for n < len(*buf) && !s.ended {
			more, err := s.r.Read((*buf)[n:])
			// io.ReadFull would hide the io.ErrUnexpectedEOF of a stream that was cut short.
			n, s.ended = n+more, errors.Is(err, io.EOF)
			if !s.ended && cmp.Or(err, ctx.Err()) != nil {
				return nil, cmp.Or(err, context.Cause(ctx))
			}
		}
		s.listed.Store(end, buf)
		end += int64(n)
	}
	if end == off {
		return nil, io.EOF
	} else if s.grow != nil {
		err = s.grow(ctx, end)
	}
	if err == io.EOF { // it must not pass for the end of the stream
		err = io.ErrUnexpectedEOF
	}
	return []copier.Extent{{Length: end - off}}, err
}

func (s *inStream) read(_ context.Context, off, length int64, use copier.Use) ([]copier.Range, error) {
	buf, _ := s.listed.LoadAndDelete(off)
	err := use((*buf.(*[]byte))[:length], off)
	if err == nil {
		s.buffers.Put(buf)
	}
	return nil, err
}

// readAhead is how many pieces are read at once for a stream.
const readAhead = 8

// ToStream writes all of src to w, zeros too.
func ToStream(ctx context.Context, w io.Writer, src Source, o Options) error {
	out, job := &outStream{w: w, progress: o.Progress, zeros: make([]byte, pieceSize)}, jobOf(src, readAhead, pageSize)
	job.Piece, job.Thick, job.Write, job.Zero = pieceSize, true, out.write, out.zero
	_, err := job.Run(ctx)
	return err
}

// outStream is a sink in which each write waits for those before it.
type outStream struct {
	w        io.Writer
	progress func(int64)
	zeros    []byte
	next     atomic.Int64
	advanced waits.Broadcast
}

func (s *outStream) write(ctx context.Context, data []byte, off int64) error {
	_ = s.advanced.Until(ctx, func() bool { return s.next.Load() == off })
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if _, err := s.w.Write(data); err != nil {
		return err
	} else if s.progress != nil {
		s.progress(int64(len(data)))
	}
	s.next.Add(int64(len(data)))
	s.advanced.Wake()
	return nil
}

func (s *outStream) zero(ctx context.Context, off, length int64) (err error) {
	for end := off + length; off < end && err == nil; off += pieceSize {
		err = s.write(ctx, s.zeros[:min(end-off, pieceSize)], off)
	}
	return err
}
