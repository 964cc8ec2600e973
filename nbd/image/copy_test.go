package image

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"

	"go.uber.org/goleak"
	"pgregory.net/rapid"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// sparseFile has data at its beginning, around its middle and at its end.
func sparseFile(t *testing.T, size int64) *os.File {
	t.Helper()
	f, err := os.Create(filepath.Join(t.TempDir(), "sparse"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	data := make([]byte, 400<<10)
	rand.NewChaCha8([32]byte{1}).Read(data)
	clear(data[100<<10 : 200<<10]) // zeros that are stored
	for _, off := range []int64{0, size/2 - 1000, size - int64(len(data))} {
		if _, err := f.WriteAt(data, off); err != nil {
			t.Fatal(err)
		}
	}
	return f
}

func wantSame(t *testing.T, got, want Source) {
	t.Helper()
	a, b := make([]byte, want.Size()), make([]byte, want.Size())
	if err := errors.Join(got.ReadAt(t.Context(), a, 0), want.ReadAt(t.Context(), b, 0)); err != nil {
		t.Fatal(err)
	}
	for off := 0; off < len(a); off += pageSize {
		if end := min(off+pageSize, len(a)); !bytes.Equal(a[off:end], b[off:end]) {
			t.Fatalf("the copy differs in the page at %d", off)
		}
	}
}

func allocated(t *testing.T, f *os.File) int64 {
	t.Helper()
	info, err := f.Stat()
	if err != nil {
		t.Fatal(err)
	}
	return info.Sys().(*syscall.Stat_t).Blocks * 512
}

func TestCopyOfAFile(t *testing.T) {
	for _, size := range []int64{4 << 20, 4<<20 + 2048, 4<<20 + 1, 4<<20 - 1} {
		src, err := NewFile(sparseFile(t, size))
		if err != nil {
			t.Fatal(err)
		}
		for _, blank := range []bool{true, false} {
			to := openFile(t, filepath.Join(t.TempDir(), "copy"))
			if !blank { // what was there goes
				if _, err := to.Write(bytes.Repeat([]byte{9}, int(size))); err != nil {
					t.Fatal(err)
				}
			} else if err := to.Truncate(size); err != nil {
				t.Fatal(err)
			}
			dst, err := NewFile(to)
			if err != nil {
				t.Fatal(err)
			}
			var mu sync.Mutex
			var done int64
			progress := func(n int64) { mu.Lock(); done += n; mu.Unlock() }
			if err := Copy(t.Context(), dst, src, Options{Blank: blank, Progress: progress}); err != nil {
				t.Fatal(err)
			}
			wantSame(t, dst, src)
			if got := allocated(t, to); got > 3*400<<10 {
				t.Errorf("size %d, blank %v: the copy takes %d bytes", size, blank, got)
			}
			if done != size {
				t.Errorf("size %d: told of %d bytes", size, done)
			}
		}
	}
}

func TestStreams(t *testing.T) {
	for _, size := range []int64{0, 1, 4096, 1 << 20, 4<<20 + 1} {
		from := openFile(t, filepath.Join(t.TempDir(), "empty"))
		if size > 2<<20 {
			from = sparseFile(t, size)
		} else if _, err := from.Write(bytes.Repeat([]byte{1}, int(size))); err != nil {
			t.Fatal(err)
		}
		src, err := NewFile(from)
		if err != nil {
			t.Fatal(err)
		}
		to := openFile(t, filepath.Join(t.TempDir(), "copy"))
		dst, err := NewFile(to)
		if err != nil {
			t.Fatal(err)
		}
		r, w := io.Pipe()
		go func() { w.CloseWithError(ToStream(t.Context(), w, src, Options{})) }()
		grown := int64(0)
		n, err := FromStream(t.Context(), dst, r, Options{Blank: true}, func(_ context.Context, to int64) error { grown = to; return nil })
		if err != nil || n != size || grown != size {
			t.Fatalf("%d of %d bytes, grown to %d: %v", n, size, grown, err)
		}
		if err := to.Truncate(size); err != nil { // zeros at its end were left out
			t.Fatal(err)
		}
		if dst, err = NewFile(to); err != nil {
			t.Fatal(err)
		}
		wantSame(t, dst, src)
	}
}

// patchwork is a Source of ones and zeros whose extents are anything but whole pages.
type patchwork []byte

func (p patchwork) Size() int64 { return int64(len(p)) }

func (p patchwork) Extent(_ context.Context, off int64) (length int64, zeros bool, err error) {
	length = int64(bytes.IndexByte(p[off:], 1-p[off]))
	if length < 0 {
		length = p.Size() - off
	}
	return length, p[off] == 0, nil
}

func (p patchwork) ReadAt(_ context.Context, to []byte, off int64) error {
	copy(to, p[off:])
	return nil
}

func TestEveryByteIsPlannedOnceAndPiecesStartAtPages(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var p patchwork
		for i, n := range rapid.SliceOfN(rapid.IntRange(1, 3*pageSize), 1, 20).Draw(t, "extents") {
			p = append(p, bytes.Repeat([]byte{byte(1 - i%2)}, n)...)
		}
		job, at := jobOf(p, 1, pageSize), int64(0)
		next := func(off, length int64) error {
			if off != at || length <= 0 || off%pageSize != 0 {
				t.Errorf("piece of %d bytes at %d, expected at %d", length, off, at)
			}
			at = off + length
			return nil
		}
		job.Thick, job.Weigh = true, func(int64) int64 { return pieceSize } // one call at a time
		job.Piece, job.Write = pieceSize, func(_ context.Context, data []byte, off int64) error { return next(off, int64(len(data))) }
		job.Zero = func(_ context.Context, off, length int64) error {
			if bytes.Contains(p[off:off+length], []byte{1}) {
				t.Errorf("piece of %d bytes at %d has data and is left out", length, off)
			}
			return next(off, length)
		}
		if _, err := job.Run(t.Context()); err != nil || at != p.Size() {
			t.Errorf("%d of %d bytes planned: %v", at, p.Size(), err)
		}
	})
}

// failing is a Sink that breaks in the middle.
type failing struct{ Sink }

var errFull = errors.New("full")

func (f failing) WriteAt(ctx context.Context, p []byte, off int64) error {
	if off > 2<<20 {
		return errFull
	}
	return f.Sink.WriteAt(ctx, p, off)
}

func TestFirstErrorEndsTheCopy(t *testing.T) {
	src, err := NewFile(sparseFile(t, 4<<20))
	if err != nil {
		t.Fatal(err)
	}
	dst, err := NewFile(openFile(t, filepath.Join(t.TempDir(), "copy")))
	if err != nil {
		t.Fatal(err)
	}
	if err := Copy(t.Context(), failing{dst}, src, Options{Blank: true}); !errors.Is(err, errFull) {
		t.Errorf("copy: %v", err)
	}
	r, w := io.Pipe()
	go func() { w.CloseWithError(ToStream(t.Context(), w, src, Options{})) }()
	if _, err := FromStream(t.Context(), failing{dst}, r, Options{Blank: true}, nil); !errors.Is(err, errFull) {
		t.Errorf("stream: %v", err)
	}
	r.Close()
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(errFull)
	if err := Copy(ctx, dst, src, Options{}); !errors.Is(err, errFull) {
		t.Errorf("cancelled: %v", err)
	}
}

// callList is a Sink that notes the range of each call.
type callList struct {
	mu    sync.Mutex
	calls [][2]int64
}

func (l *callList) WriteAt(ctx context.Context, p []byte, off int64) error {
	return l.ZeroAt(ctx, off, int64(len(p)))
}

func (l *callList) ZeroAt(_ context.Context, off, length int64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.calls = append(l.calls, [2]int64{off, length})
	return nil
}

func (*callList) Flush(context.Context) error { return nil }

// oneBlock is a Source with data only in its second block.
type oneBlock int64

func (s oneBlock) Size() int64                               { return int64(s) }
func (oneBlock) ReadAt(context.Context, []byte, int64) error { return nil }

func (s oneBlock) Extent(_ context.Context, off int64) (int64, bool, error) {
	if off <= 4096 {
		return 4096, off == 0, nil
	}
	return s.Size() - off, true, nil
}

func TestChunksAreSentWholeWithTheirZeros(t *testing.T) {
	const chunk, size = 16 << 20, 48<<20 + 512
	var fromSource, fromStream callList
	o := Options{Chunks: true}
	_, err := FromStream(t.Context(), &fromStream, bytes.NewReader(make([]byte, size)), o, nil)
	if err = errors.Join(err, Copy(t.Context(), &fromSource, oneBlock(size), o)); err != nil {
		t.Fatal(err)
	}
	for _, got := range [][][2]int64{fromSource.calls, fromStream.calls} {
		slices.SortFunc(got, func(a, b [2]int64) int { return int(a[0] - b[0]) })
		if !slices.Equal(got, [][2]int64{{0, chunk}, {chunk, chunk}, {2 * chunk, chunk}, {3 * chunk, 512}}) {
			t.Errorf("the calls are %v", got)
		}
	}
}
