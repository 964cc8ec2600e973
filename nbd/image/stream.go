package image

import (
	"context"
	"errors"
	"io"
)

// growPieces is how much is read ahead of a Sink that has to grow first.
const growPieces = 16

// FromStream copies r, up to its end, to the beginning of dst, and returns how many bytes
// that were. If grow is not nil, it is called with the size that dst needs, before that is
// written.
func FromStream(ctx context.Context, dst Sink, r io.Reader, o Options, grow func(ctx context.Context, size int64) error) (size int64, err error) {
	ahead := 1
	if grow != nil {
		ahead = growPieces
	}
	c := copying{Options: o, dst: dst, free: make(chan []byte, max(workers+1, workers/2+ahead))}
	for range cap(c.free) {
		c.free <- nil
	}
	read := func(ctx context.Context, work chan<- piece) error {
		batch := make([]piece, 0, ahead)
		for ended := false; !ended; {
			p, err := readPiece(ctx, r, size, c.free)
			if ended = errors.Is(err, io.EOF); err != nil && !ended {
				return err
			}
			if size += p.length; p.length > 0 {
				batch = append(batch, p)
			}
			if len(batch) < ahead && !ended || len(batch) == 0 {
				continue
			}
			if grow != nil {
				if err := grow(ctx, size); err != nil {
					return err
				}
			}
			for _, p := range batch {
				select {
				case work <- p:
				case <-ctx.Done():
					return context.Cause(ctx)
				}
			}
			batch = batch[:0]
		}
		return nil
	}
	err = c.run(ctx, read)
	return size, err
}

// readPiece reads the next piece. The last one comes with io.EOF, and may be short or empty.
func readPiece(ctx context.Context, r io.Reader, off int64, free <-chan []byte) (piece, error) {
	var buf []byte
	select {
	case buf = <-free:
	case <-ctx.Done():
		return piece{}, context.Cause(ctx)
	}
	if buf == nil {
		buf = make([]byte, pieceSize)
	}
	n := 0
	for n < len(buf) {
		m, err := r.Read(buf[n:])
		n += m
		if err != nil { // io.ErrUnexpectedEOF too: it was cut short
			return piece{off: off, length: int64(n), data: buf[:n]}, err
		}
		if ctx.Err() != nil {
			return piece{}, context.Cause(ctx)
		}
	}
	return piece{off: off, length: int64(n), data: buf}, nil
}

// readAhead is how many pieces are read at once for a stream.
const readAhead = 8

// ToStream writes all of src to w, zeros too.
func ToStream(ctx context.Context, w io.Writer, src Source, o Options) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type reading struct {
		piece
		done chan error
	}
	inOrder := make(chan reading, readAhead)
	planned := make(chan error, 1)
	work := make(chan piece)
	go func() { // ends with ctx
		defer close(work)
		planned <- plan(ctx, src, work)
	}()
	go func() { // ends with work
		defer close(inOrder)
		for p := range work {
			r := reading{piece: p, done: make(chan error, 1)}
			if p.zeros {
				r.done <- nil
			} else {
				r.data = make([]byte, p.length)
				go func() { r.done <- src.ReadAt(ctx, r.data, r.off) }()
			}
			select {
			case inOrder <- r:
			case <-ctx.Done():
			}
		}
	}()
	zeros := make([]byte, pieceSize)
	for r := range inOrder {
		if err := <-r.done; err != nil {
			return err
		}
		for left := r.length; left > 0; {
			part := r.data
			if r.zeros {
				part = zeros[:min(left, pieceSize)]
			}
			if _, err := w.Write(part); err != nil {
				return err
			}
			left -= int64(len(part))
			if o.Progress != nil {
				o.Progress(int64(len(part)))
			}
		}
	}
	return <-planned
}
