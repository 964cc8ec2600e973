package copier

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"pgregory.net/rapid"
)

// Each letter of a disk is a block: data, zeros that are listed as data, a hole, unchanged, or bad.
func TestCopyThatLosesAllButItsCheckpointsEndsWithTheSameDisk(t *testing.T) {
	errCrash := errors.New("crash")
	rapid.Check(t, func(t *rapid.T) {
		disk := rapid.StringMatching(`(d{1,9}|z{1,3}|h{1,3}|s{1,3}|b){1,20}`).Draw(t, "disk")
		var source []byte
		for _, letter := range []byte(strings.NewReplacer("z", "\x00", "h", "\x00").Replace(disk)) {
			source = append(source, bytes.Repeat([]byte{letter}, BlockSize)...)
		}
		size := int64(len(source)) - rapid.Int64Range(0, BlockSize-1).Draw(t, "short")
		durable, cached := bytes.Repeat([]byte("s"), int(size)), []byte(nil)
		var writes atomic.Int64
		j := Job{End: size, Piece: BlockSize * rapid.Int64Range(1, 8).Draw(t, "piece"), Depth: rapid.IntRange(1, 4).Draw(t, "depth"), IntervalBytes: 3 * BlockSize}
		j.List = func(_ context.Context, off, _ int64) ([]Extent, error) {
			rest := disk[off/BlockSize:]
			n := max(1, len(rest)-len(strings.TrimLeft(rest, "dzb")))
			return []Extent{{int64(n) * BlockSize, map[byte]Kind{'h': Zeros, 's': Same}[rest[0]]}}, nil
		}
		j.Read = Buffered(func(_ context.Context, data []byte, off int64) error {
			copy(data, source[off:])
			if bytes.ContainsRune(data, 'b') {
				return ErrUnreadable
			}
			return nil
		})
		j.Write = func(_ context.Context, data []byte, off int64) error {
			if bytes.ContainsRune(data, 0) {
				return errors.New("zeros are written")
			} else if writes.Add(-1) == 0 {
				return errCrash
			}
			copy(cached[off:], data)
			return nil
		}
		j.Zero = func(_ context.Context, off, length int64) error {
			clear(cached[off : off+length])
			return nil
		}
		j.Commit = func(_ context.Context, at Checkpoint) error {
			j.From, durable = at, slices.Clone(cached)
			return nil
		}
		for _, crashAt := range append(rapid.SliceOf(rapid.Int64Range(1, 9)).Draw(t, "crashes"), 0) {
			writes.Store(crashAt)
			cached = slices.Clone(durable)
			if _, err := j.Run(t.Context()); err != nil && err != errCrash {
				t.Fatal(err)
			}
		}
		for _, r := range j.From.Lost.Ranges {
			copy(durable[r.Offset:], bytes.Repeat([]byte("b"), int(r.Length)))
		}
		if !bytes.Equal(durable, source[:size]) || j.From.Lost.Bytes != int64(bytes.Count(durable, []byte("b"))) {
			t.Fatalf("the copy differs, and ends at %+v", j.From)
		}
	})
}
