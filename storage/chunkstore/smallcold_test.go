package chunkstore_test

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

// submitRead submits a read of the rig's chunk, as after a Try that has missed the page cache.
func (r *largeRig) submitRead(volume backend.VolumeID, off, length int) (*backend.Op, wakeup) {
	done := make(wakeup, 1)
	op := &backend.Op{Kind: backend.OpRead, Volume: volume, Chunk: backend.ChunkRef{ID: 1, Size: backend.DefaultChunkSize}, Off: int64(off), Len: int64(length), Data: make([]byte, length), Done: done}
	r.store.Submit(op)
	return op, done
}

// expectSubmitted is expect without Try.
func (r *largeRig) expectSubmitted(t *testing.T, volume backend.VolumeID, want []byte, off int) bool {
	t.Helper()
	before := r.direct.Load()
	op, done := r.submitRead(volume, off, len(want))
	<-done
	if op.Err != nil || !bytes.Equal(op.Data, want) {
		t.Fatalf("%d bytes at %d are not what was written: %v", len(want), off, op.Err)
	}
	return r.direct.Load() > before
}

// newColdRig has one flushed MiB, which it returns.
func newColdRig(t *testing.T, bug string) (*largeRig, []byte) {
	r, want := newLargeRigWith(t, chunkstore.Options{Logger: quiet, Layers: true}.WithBug(bug)), content(1, largeBytes)
	must(t, errors.Join(r.do(backend.OpWrite, want, 0), r.do(backend.OpFlush, nil, 0)))
	return r, want
}

func TestOnlyScatteredFirstMissesAreSmallDirectReads(t *testing.T) {
	r, want := newColdRig(t, "")
	must(t, r.do(backend.OpWrite, want[90*block:][:9*block], 90*block))
	for _, step := range []struct {
		what          string
		first, blocks int
		direct        bool
	}{
		{"a miss", 10, 1, true},
		{"a miss of 32 KiB", 20, 8, true},
		{"a read that continues the last", 28, 1, false},
		{"a second miss", 10, 1, false},
		{"a read of 36 KiB", 40, 9, false},
		{"a cached block", 90, 1, false},
		{"a range that is cached in part", 89, 2, false},
	} {
		if got := r.expectSubmitted(t, 1, want[step.first*block:][:step.blocks*block], step.first*block); got != step.direct {
			t.Errorf("%s: direct is %v", step.what, got)
		}
	}
	for range 16 {
		r.expectSubmitted(t, 1, want[90*block:][:block], 90*block)
	}
	if r.expectSubmitted(t, 1, want[60*block:][:block], 60*block) {
		t.Error("reads that come one at a time are direct")
	}
}

func TestSmallReadsAmongSmallWritesFillTheCache(t *testing.T) {
	r, want := newColdRig(t, "")
	must(t, r.do(backend.OpWrite, want[:block], 0))
	r.store.PretendReadInFlight()
	for n := 1; n <= 17; n++ {
		if direct := r.expectSubmitted(t, 1, want[2*n*block:][:block], 2*n*block); direct != (n == 17) {
			t.Errorf("read %d after a write: direct is %v", n, direct)
		}
	}
}

func TestTryAsksThePageCacheOnlyAfterMisses(t *testing.T) {
	r, want := newColdRig(t, "")
	read := func(n int) bool { return r.expect(t, want[n*block:][:block], n*block) }
	if read(2) {
		t.Error("Try has asked the cache of a chunk without misses")
	}
	r.expectSubmitted(t, 1, want[4*block:][:block], 4*block)
	if !read(6) {
		t.Error("after a miss, Try reads through the cache")
	}
	must(t, r.do(backend.OpWrite, want[:block], 0))
	for range 16 {
		read(0)
	}
	if read(8) {
		t.Error("Try still asks the cache after many hits")
	}
}

func TestSmallDirectReadsFindTheirLayer(t *testing.T) {
	r, old := newColdRig(t, "")
	must(t, r.store.SetVersions(t.Context(), map[backend.VolumeID]chunkstore.Versions{1: {Head: 2, Snapshots: []uint32{1}}}))
	fresh := content(2, 4*block)
	must(t, errors.Join(r.do(backend.OpWrite, fresh, 8*block), r.do(backend.OpFlush, nil, 0)))
	upper := r.expectSubmitted(t, 1, fresh[:block], 8*block)
	lower := r.expectSubmitted(t, 1, old[20*block:][:block], 20*block)
	snapshot := r.expectSubmitted(t, backend.VolumeID(1).At(1), old[9*block:][:block], 9*block)
	if !upper || !lower || !snapshot {
		t.Errorf("direct: %v in the upper layer, %v in the lower one, %v in the snapshot", upper, lower, snapshot)
	}
	r.expectSubmitted(t, 1, append(fresh[3*block:], old[12*block:][:block]...), 11*block)
}

func TestSmallDirectReadFindsDamage(t *testing.T) {
	bugs := map[string]error{"": backend.ErrChecksum}
	if planted.On {
		bugs[chunkstore.TrustedDirectRead] = nil
	}
	for bug, want := range bugs {
		r, _ := newColdRig(t, bug)
		_, _, dataOff := chunkstore.Layout(backend.DefaultChunkSize)
		must(t, r.Flip(storeDir+"/01/0000000000000001", dataOff+3*block, 0))
		op, done := r.submitRead(1, 2*block, 2*block)
		<-done
		if !errors.Is(op.Err, want) || r.direct.Load() == 0 {
			t.Errorf("bug %q: %v after %d direct reads, want %v", bug, op.Err, r.direct.Load(), want)
		}
	}
}

func TestSmallDirectReadIsFenced(t *testing.T) {
	r, _ := newColdRig(t, "")
	must(t, testkit.Do(r.store, &backend.Op{Kind: backend.OpFlush, Volume: 1, Epoch: 5}))
	op, done := r.submitRead(1, block, block)
	<-done
	if !errors.Is(op.Err, backend.ErrStaleEpoch) {
		t.Errorf("got %v", op.Err)
	}
}

func TestSmallDirectReadHoldsUpCloseButNoWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, _ := newColdRig(t, "")
		slow := newGate(crashfs.OpRead)
		r.OnCall(slow.hook)
		op, done := r.submitRead(1, block, block)
		synctest.Wait()
		fresh := content(2, block)
		must(t, r.do(backend.OpWrite, fresh, block))
		closed := make(chan error, 1)
		go func() { closed <- r.store.Close() }()
		synctest.Wait()
		if len(closed) > 0 {
			t.Error("Close has not waited for the read")
		}
		close(slow.shut)
		must(t, <-closed)
		if len(done) == 0 || op.Err != nil || !bytes.Equal(op.Data, fresh) {
			t.Errorf("the read that met a write has failed, or has other data: %v", op.Err)
		}
	})
}

// The store may keep only two files open, so it closes some all the time.
func TestSmallColdReadsOfRealFilesWhileTheyAreClosed(t *testing.T) {
	t.Setenv("TMPDIR", "/var/tmp") // tmpfs has everything in the cache
	const chunks, blocks, readers = 4, 256, 8
	fsys, dir := disk.OS(), t.TempDir()
	s, err := chunkstore.Open(fsys, dir, chunkstore.Options{Logger: quiet, MaxOpenChunks: 2, WriteBehind: true})
	must(t, err)
	defer s.Close()
	ref := func(i int) backend.ChunkRef {
		return backend.ChunkRef{ID: backend.ChunkID(i + 1), Size: blocks * block}
	}
	var want [chunks][]byte
	for i := range want {
		want[i] = append(disk.AlignedBuffer(blocks*block), content(uint64(i+1), blocks*block)...) // so it bypasses the cache
		must(t, testkit.SubmitAndWait(s, &backend.Op{Kind: backend.OpWrite, Volume: 1, Chunk: ref(i), Len: blocks * block, Data: want[i]}))
	}
	var all sync.WaitGroup
	for reader := range readers {
		all.Go(func() {
			for _, n := range rand.New(rand.NewPCG(uint64(reader), 1)).Perm(chunks * blocks / readers) {
				i, off := n%chunks, (n/chunks*readers+reader)*block
				op := &backend.Op{Kind: backend.OpRead, Volume: 1, Chunk: ref(i), Off: int64(off), Len: block, Data: make([]byte, block)}
				if err := testkit.Do(s, op); err != nil || !bytes.Equal(op.Data, want[i][off:][:block]) {
					t.Errorf("chunk %d at %d is wrong: %v", i, off, err)
				}
			}
		})
	}
	all.Wait()
}
