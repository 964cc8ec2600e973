package copier

import (
	"context"
	"errors"
	"math/bits"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
)

// Kind says what the copier does with a range.
type Kind uint8

const (
	// Data is read and written.
	Data Kind = iota
	// Zeros are not read.
	Zeros
	// Same is left as the sink has it.
	Same
)

// Extent is a range of one kind.
type Extent struct {
	Length int64
	Kind   Kind
}

// WithoutHoles converts the result of a listing whose holes need no copy.
func WithoutHoles(found []backend.Extent, err error) ([]Extent, error) {
	all := make([]Extent, len(found))
	for i, e := range found {
		all[i].Length = e.Length
		if e.Hole {
			all[i].Kind = Same
		}
	}
	return all, err
}

// Reader passes the data of a range to the function use, in any parts and in any order, possibly concurrently. It may
// leave out what the sink has already. It returns the parts that cannot be read, or ErrUnreadable if it does not know
// which these are.
type Reader func(ctx context.Context, off, length int64, use Use) (lost []Range, _ error)

// Use consumes data from a Reader. After an error, the sink may still be reading the data.
type Use = func(data []byte, off int64) error

// ErrUnreadable makes the copier search the range for the blocks that the source cannot read, and skip only those.
var ErrUnreadable = errors.New("the source cannot read a part of the range")

// Buffered returns the Reader of a source that fills buffers.
func Buffered(read func(ctx context.Context, data []byte, off int64) error) Reader {
	// There is a pool for each power of two. Otherwise each of many small pieces could hold the buffer of a large one.
	var pools [64]sync.Pool
	return func(ctx context.Context, off, length int64, use Use) ([]Range, error) {
		class := bits.Len64(uint64(length - 1))
		buffers := &pools[class]
		b, _ := buffers.Get().(*[]byte)
		if b == nil {
			b = new(make([]byte, 1<<class))
		}
		*b = (*b)[:length]
		err := read(ctx, *b, off)
		if err == nil {
			err = use(*b, off)
		}
		if err == nil { // after an error, an abandoned request may still use the buffer
			buffers.Put(b)
		}
		return nil, err
	}
}
