package chunkstore_test

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

const largeBytes = 1 << 20

// largeRig is a store with one chunk of the usual size, on a disk that counts direct reads. That disk evicts whatever
// has been synced.
type largeRig struct {
	*crashfs.FS
	store  *chunkstore.Store
	direct atomic.Int32
}

type directCounter struct {
	disk.File
	count *atomic.Int32
}

func (r *largeRig) Create(path string) (disk.File, error) {
	f, err := r.FS.Create(path)
	return directCounter{f, &r.direct}, err
}

func (f directCounter) Uncached(off, length int64) int64 {
	return f.File.Uncached(off, length)
}

func (f directCounter) ReadDirect(p []byte, off int64) error {
	f.count.Add(1)
	var one disk.Reads
	one.Add(f.File, p, off)
	return one.Finish()
}

func newLargeRig(t *testing.T) *largeRig {
	return newLargeRigWith(t, chunkstore.Options{Logger: quiet})
}

func newLargeRigWith(t *testing.T, opts chunkstore.Options) *largeRig {
	r := &largeRig{FS: crashfs.New(crashfs.Options{Unit: 4096})}
	var err error
	r.store, err = chunkstore.Open(r, storeDir, opts)
	must(t, err)
	t.Cleanup(func() { _ = r.store.Close() })
	return r
}

func (r *largeRig) do(kind backend.OpKind, p []byte, off int) error {
	done := make(wakeup, 1)
	op := &backend.Op{Kind: kind, Volume: 1, Chunk: backend.ChunkRef{ID: 1, Size: backend.DefaultChunkSize}, Off: int64(off), Len: int64(len(p)), Data: p, Done: done}
	if !r.store.Try(op) {
		r.store.Submit(op)
		<-done
	}
	return op.Err
}

// expect reads a range, and reports whether a direct read was tried.
func (r *largeRig) expect(t *testing.T, want []byte, off int) bool {
	t.Helper()
	got, before := make([]byte, len(want)), r.direct.Load()
	if err := r.do(backend.OpRead, got, off); err != nil || !bytes.Equal(got, want) {
		t.Fatalf("%d bytes at %d are not what was written: %v", len(want), off, err)
	}
	return r.direct.Load() > before
}

func TestOnlyLargeReadsOfUncachedDataAreDirect(t *testing.T) {
	r, want := newLargeRig(t), content(1, largeBytes)
	must(t, r.do(backend.OpWrite, want, 0))
	if r.expect(t, want, 0) {
		t.Error("cached data was read from the disk")
	}
	must(t, r.do(backend.OpFlush, nil, 0))
	if r.expect(t, want[:128<<10], 0) {
		t.Error("a read of 128 KiB was direct")
	}
	var cached []int
	for miss := 1; miss <= 12; miss++ {
		if !r.expect(t, want, 0) {
			cached = append(cached, miss)
		}
	}
	if !slices.Equal(cached, []int{2, 10}) {
		t.Errorf("the misses %v went through the page cache, want the 2nd and the 10th", cached)
	}
}

func TestDirectReadIsNotStaleAfterAFailedWriteback(t *testing.T) {
	r, want := newLargeRig(t), content(2, largeBytes)
	must(t, errors.Join(r.do(backend.OpWrite, content(1, largeBytes), 0), r.do(backend.OpFlush, nil, 0), r.do(backend.OpWrite, want, 0)))
	r.OnCall(func(c crashfs.Call) error { return map[crashfs.OpKind]error{crashfs.OpSyncData: unix.EIO}[c.Op] })
	if r.do(backend.OpFlush, nil, 0) == nil {
		t.Fatal("the flush has not failed")
	}
	if !r.expect(t, want, 0) {
		t.Error("no direct read was tried")
	}
}

func TestLargeRequestsOfAnyAlignmentAgreeWithAModel(t *testing.T) {
	r, model, random := newLargeRig(t), make([]byte, 3*largeBytes), rand.New(rand.NewPCG(1, 2))
	for step := range uint64(150) {
		unit := []int{1, 512, block, 256 << 10}[random.IntN(4)]
		off, n := random.IntN(2*largeBytes/unit)*unit, (1+random.IntN(largeBytes/unit))*unit
		switch part := model[off:][:n]; random.IntN(4) {
		case 0:
			copy(part, content(step, largeBytes))
			must(t, r.do(backend.OpWrite, part, off))
		case 1:
			must(t, r.do(backend.OpFlush, nil, 0))
		default:
			r.expect(t, part, off)
		}
	}
}

func TestWriteThatFailsInALaterPieceLeavesEveryBlockReadable(t *testing.T) {
	r, want, next := newLargeRig(t), content(1, largeBytes), content(2, largeBytes)
	must(t, errors.Join(r.do(backend.OpWrite, want, 0), r.do(backend.OpFlush, nil, 0)))
	_, _, dataOff := chunkstore.Layout(backend.DefaultChunkSize)
	r.OnCall(func(c crashfs.Call) error {
		if c.Op == crashfs.OpWrite && c.Off == dataOff+largeBytes/2 {
			return unix.EIO
		}
		return nil
	})
	if err := r.do(backend.OpWrite, next[100:], 100); !errors.Is(err, backend.ErrIO) {
		t.Fatalf("the write: %v, want an IO error", err)
	}
	copy(want[100:largeBytes/2], next[100:])
	r.expect(t, want, 0)
}
