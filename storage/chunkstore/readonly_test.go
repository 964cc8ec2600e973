package chunkstore_test

import (
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

func (r *rig) wantRefused(want error) {
	r.Helper()
	for _, kind := range []backend.OpKind{backend.OpWrite, backend.OpZero, backend.OpTrim} {
		r.wantError(kind.String(), r.do(kind, 0, make([]byte, block), 0), want)
	}
	r.wantError("trim of the chunk", r.do(backend.OpTrim, 0, make([]byte, testChunk.Size), 0), want)
}

// A power cut leaves chunks dirty, and files that were never flushed. All of them must
// be read though nothing may be written.
func TestReadOnlyStoreReadsWhatACrashLeftAndWritesNothing(t *testing.T) {
	for seed := range uint64(20) {
		r := newRig(t, crashfs.Options{})
		flushed := content(1, 3*block)
		r.write(0, flushed)
		must(t, r.flush())
		r.write(5*block, content(2, block)) // may be lost
		young := &backend.Op{Kind: backend.OpWrite, Volume: 1, Chunk: backend.ChunkRef{ID: 7, Size: modelChunkSize}, Len: block, Data: content(3, block)}
		mustDo(t, r.store, young)

		machine := r.fs.Crash(seed)
		machine.OnCall(func(c crashfs.Call) error {
			if c.Op.Changes() {
				t.Errorf("seed %d: the disk was changed: %v", seed, c)
			}
			return nil
		})
		opts := smallOptions()
		opts.ReadOnly = true
		s, err := chunkstore.Open(machine, storeDir, opts)
		must(t, err)
		after := &rig{T: t, fs: machine, store: s}
		for range 2 { // loaded, put out of memory, and loaded again
			after.wantContent(0, flushed)
			young.Kind = backend.OpRead
			mustDo(t, s, young)
			s.CleanIdle()
			s.EvictAll()
			if n := s.Stats().OpenChunks; n != 0 {
				t.Errorf("seed %d: %d chunks stay in memory", seed, n)
			}
		}
		after.wantRefused(backend.ErrReadOnly)
		if err := after.flush(); err != nil {
			t.Errorf("seed %d: flush: %v", seed, err)
		}
		if err := s.Close(); err != nil {
			t.Errorf("seed %d: close: %v", seed, err)
		}
	}
}

func TestFrozenStoreTellsWhatWasLost(t *testing.T) {
	for _, c := range []struct {
		name    string
		flushed bool
		want    error
	}{{"all was flushed", true, nil}, {"a write was not flushed", false, backend.ErrIO}} {
		t.Run(c.name, func(t *testing.T) {
			r := newRig(t, crashfs.Options{})
			r.write(0, content(1, block))
			if c.flushed {
				must(t, r.flush())
			}
			r.fs.OnCall(func(c crashfs.Call) error {
				if c.Op.Changes() {
					return unix.EROFS
				}
				return nil
			})
			// The disk refuses before the store knows.
			r.wantError("write", r.do(backend.OpWrite, 0, content(2, block), 0), backend.ErrReadOnly)
			r.store.Freeze()
			r.wantRefused(backend.ErrReadOnly)
			r.wantContent(0, content(1, block))
			if err := r.flush(); (err == nil) != c.flushed {
				t.Errorf("flush: %v", err)
			}
			r.wantError("close", r.store.Close(), c.want)
		})
	}
}

func TestReserveIsKeptFromNewBlocksOnly(t *testing.T) {
	var free atomic.Int64
	free.Store(10 << 20)
	opts := smallOptions()
	opts.Reserve = disk.NewReserve(func() (disk.Space, error) { return disk.Space{Free: free.Load(), Total: 100 << 20}, nil })
	r := newRig(t, crashfs.Options{})
	must(t, r.store.Close())
	var err error
	if r.store, err = chunkstore.Open(r.fs, storeDir, opts); err != nil {
		t.Fatal(err)
	}
	r.write(0, content(1, 4*block))
	free.Store(1 << 20) // of which 2 MiB are kept
	// What was granted before the disk filled up is used up first.
	for id := backend.ChunkID(100); err == nil && id < 1000; id++ {
		err = testkit.Do(r.store, &backend.Op{
			Kind: backend.OpWrite, Volume: 1, Chunk: backend.ChunkRef{ID: id, Size: modelChunkSize},
			Len: modelChunkSize, Data: make([]byte, modelChunkSize),
		})
	}
	r.wantError("new blocks on a full disk", err, backend.ErrNoSpace)
	r.write(0, content(3, 4*block))
	if err := r.flush(); err != nil {
		t.Errorf("flush: %v", err)
	}
	if err := r.do(backend.OpTrim, 0, make([]byte, 2*block), 0); err != nil {
		t.Errorf("trim: %v", err)
	}
	r.wantError("a block that was trimmed", r.do(backend.OpWrite, 0, content(4, block), 0), backend.ErrNoSpace)
	r.wantError("zeros that keep their space", r.do(backend.OpZero, 0, make([]byte, block), backend.FlagNoHole), backend.ErrNoSpace)
	r.wantContent(2*block, content(3, 4*block)[2*block:])
	free.Store(10 << 20)
	r.write(0, content(5, block))
}
