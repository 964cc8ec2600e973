package chunkstore_test

import (
	"bytes"
	"errors"
	"strings"
	"syscall"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

func (r *largeRig) writeFile(t *testing.T, id backend.ChunkID, p []byte) backend.ChunkRef {
	ref := backend.ChunkRef{ID: id, Size: backend.DefaultChunkSize}
	must(t, testkit.Do(r.store, &backend.Op{Kind: backend.OpWrite, Volume: 1, Chunk: ref, Len: int64(len(p)), Data: p}))
	return ref
}

func TestSmallPartsOfALargeReadAreColdTogether(t *testing.T) {
	const partBytes = 16 << 10
	r, got, want := newLargeRig(t), content(9, largeBytes), make([]byte, largeBytes)
	// The second file ends in the middle of a part, and the third does not exist.
	contents := [][]byte{content(1, largeBytes), content(2, 31*partBytes+block), nil}
	var files []backend.ChunkRef
	for i, p := range contents {
		files = append(files, r.writeFile(t, backend.ChunkID(i+1), p))
	}
	var parts []chunkstore.Part
	for off := 0; off < largeBytes; off += partBytes {
		i := len(parts) % len(files)
		parts = append(parts, chunkstore.Part{File: files[i], Off: int64(off), Data: got[off:][:partBytes]})
		copy(want[off:][:partBytes], contents[i][min(off, len(contents[i])):])
	}
	check := func(what string, wait, wantDone, wantDirect bool) {
		copy(got, content(9, largeBytes))
		hole, done := r.store.Gather(1, parts, wait)
		if direct := r.direct.Swap(0) > 0; hole || done != wantDone || direct != wantDirect || done && !bytes.Equal(got, want) {
			t.Errorf("%s: hole %v, done %v, direct %v, equal %v", what, hole, done, direct, bytes.Equal(got, want))
		}
	}
	check("cached", false, true, false)
	must(t, r.do(backend.OpFlush, nil, 0))
	check("cold, without waiting", false, false, false)
	check("the first miss", true, true, true)
	check("the second miss", true, true, false)
	if _, done := r.store.Gather(2, parts, true); done {
		t.Error("another volume has read the files")
	}
	f, err := r.Open(storeDir + "/02/0000000000000002")
	must(t, err)
	_, _, dataOff := chunkstore.Layout(backend.DefaultChunkSize)
	_, err = f.WriteAt([]byte("damage"), dataOff+partBytes)
	must(t, err)
	check("damaged", true, false, true)
}

func TestChunkThatFailsInAFlushTakesNoOtherWithIt(t *testing.T) {
	r := newLargeRig(t)
	const chunks, failing = 200, 0x77
	for round := range uint64(2) {
		for id := range backend.ChunkID(chunks) {
			r.writeFile(t, id+1, content(round+1, block))
		}
		if err := r.do(backend.OpFlush, nil, 0); errors.Is(err, backend.ErrIO) != (round == 1) {
			t.Fatalf("flush %d: %v", round, err)
		}
		r.OnCall(func(c crashfs.Call) error {
			if c.Op == crashfs.OpSyncData && strings.HasSuffix(c.Path, "077") {
				return syscall.EIO
			}
			return nil
		})
	}
	r.OnCall(nil)
	if r.do(backend.OpFlush, nil, 0) == nil || r.store.Stats().PoisonedChunks != 1 {
		t.Errorf("the next flush must fail for one chunk: %d are poisoned", r.store.Stats().PoisonedChunks)
	}
	after, err := chunkstore.Open(r.Crash(1), storeDir, chunkstore.Options{Logger: quiet})
	must(t, err)
	defer after.Close()
	for id := backend.ChunkID(1); id <= chunks; id++ {
		op := &backend.Op{Kind: backend.OpRead, Volume: 1, Chunk: backend.ChunkRef{ID: id, Size: backend.DefaultChunkSize}, Len: block, Data: make([]byte, block)}
		must(t, testkit.Do(after, op))
		if id != failing && !bytes.Equal(op.Data, content(2, block)) {
			t.Fatalf("%v has lost its write in the power cut", id)
		}
	}
}
