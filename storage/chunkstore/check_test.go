package chunkstore_test

import (
	"bytes"
	"sync/atomic"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

// dataRead counts the bytes of chunk data that the store reads from now on.
func (r *rig) dataRead() *atomic.Int64 {
	_, _, dataOff := chunkstore.Layout(testChunk.Size)
	var n atomic.Int64
	r.fs.OnCall(func(c crashfs.Call) error {
		if c.Op == crashfs.OpRead && c.Off >= dataOff {
			n.Add(int64(c.Len))
		}
		return nil
	})
	return &n
}

// crash cuts the power in the middle of writes to all blocks of a chunk.
func (r *rig) crash() {
	r.write(0, content(1, int(testChunk.Size)))
	must(r, r.flush())
	r.write(0, content(2, int(testChunk.Size)))
	survivor := r.fs.Crash(1)
	must(r, r.store.Close())
	r.fs = survivor
	r.open()
}

func TestAfterACrashOnlyNeededBlocksAreRead(t *testing.T) {
	r := newRig(t, crashfs.Options{})
	r.crash()
	read := r.dataRead()
	r.write(2*block, content(3, 4*block))
	if n := read.Load(); n != 0 {
		t.Errorf("a write of whole blocks read %d bytes", n)
	}
	r.write(8*block+512, content(4, block)) // parts of two blocks
	if n := read.Swap(0); n == 0 || n > 4*block {
		t.Errorf("a write of two parts of blocks read %d bytes", n)
	}
	r.wantContent(2*block, content(3, 4*block))
	r.wantContent(8*block+512, content(4, block))
	if n := read.Load(); n > 8*block {
		t.Errorf("reads of 6 blocks read %d bytes", n)
	}
	if _, err := r.read(0, testChunk.Size); err != nil {
		t.Errorf("a block that the crash left half-written: %v", err)
	}
}

// A chunk that was in use at a crash is as good as any other once it was idle: then damage is noticed.
func TestAfterACrashIdleChunksAreChecked(t *testing.T) {
	r := newRig(t, crashfs.Options{})
	r.crash()
	r.write(0, content(3, block))
	must(t, r.store.CleanAll(t.Context()))
	if n := r.store.Stats().Cleans; n != 0 {
		t.Errorf("CleanAll removed the mark of %d chunks with blocks that nobody has checked", n)
	}
	r.store.CleanIdle()
	if n := r.store.Stats().Cleans; n != 1 {
		t.Fatalf("%d idle chunks were cleaned, expected one", n)
	}
	r.reopen()
	if _, err := r.read(0, testChunk.Size); err != nil {
		t.Error(err)
	}
	if n := r.store.Stats().ReconciledChunks; n != 0 {
		t.Errorf("%d chunks have the mark of a crash", n)
	}
}

func TestCheckAfterACrashDoesNotReadHoles(t *testing.T) {
	r, want := newLargeRig(t), make([]byte, backend.DefaultChunkSize)
	for _, off := range []int{1<<20 - block, 9<<20 - 2*block, len(want) - block} {
		must(t, r.do(backend.OpWrite, want[off:][:copy(want[off:], content(uint64(off), block))], off))
	}
	must(t, r.do(backend.OpFlush, nil, 0))
	crashed := r.Crash(1)
	after, err := chunkstore.Open(crashed, storeDir, chunkstore.Options{Logger: quiet})
	must(t, err)
	defer after.Close()
	var read atomic.Int64
	crashed.OnCall(func(c crashfs.Call) error {
		if c.Op == crashfs.OpRead {
			read.Add(int64(c.Len))
		}
		return nil
	})
	op := &backend.Op{Kind: backend.OpRead, Volume: 1, Chunk: backend.ChunkRef{ID: 1, Size: backend.DefaultChunkSize}, Len: int64(len(want)), Data: make([]byte, len(want))}
	must(t, testkit.Do(after, op))
	if !bytes.Equal(op.Data, want) {
		t.Error("flushed blocks between holes are lost")
	}
	if after.Stats().ReconciledChunks != 1 || read.Load() > 128<<10 {
		t.Errorf("%d chunks were checked, and %d bytes were read for three blocks", after.Stats().ReconciledChunks, read.Load())
	}
}
