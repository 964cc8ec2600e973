package chunkstore_test

import (
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

// restartOn ends the store without a Close that reaches the disk, and opens another.
func (r *rig) restartOn(next *crashfs.FS, opts chunkstore.Options) {
	r.Helper()
	r.fs.Kill()
	_ = r.store.Close() // its process is dead
	store, err := chunkstore.Open(next, storeDir, opts)
	must(r, err)
	r.fs, r.store = next, store
}

func (r *rig) kill() { r.restartOn(r.fs.Kill(), smallOptions()) }

func (r *rig) cutPower(seed uint64) { r.restartOn(r.fs.Crash(seed), smallOptions()) }

func (r *rig) wantDamaged(n int64) {
	r.Helper()
	_, err := r.read(n*block, block)
	r.wantError("read of the rotten block", err, backend.ErrChecksum)
}

func TestKillDoesNotMakeRotValid(t *testing.T) {
	for _, flushed := range []bool{false, true} {
		r, data := newRig(t, crashfs.Options{}), content(1, 3*block)
		r.write(0, data)
		if flushed {
			must(t, r.flush())
		}
		r.write(0, content(2, block))
		r.rot(testChunkPath, 1)
		for range 2 { // The second kill comes before the first is recovered from.
			r.kill()
		}
		r.wantDamaged(1)
		r.wantContent(0, content(2, block))
		r.wantContent(2*block, data[2*block:])
	}
}

func TestKillBetweenDataAndChecksumGivesNoError(t *testing.T) {
	r := newRig(t, crashfs.Options{})
	r.write(0, content(1, 2*block))
	_, _, dataOff := chunkstore.Layout(modelChunkSize)
	var next *crashfs.FS
	r.fs.OnCall(func(call crashfs.Call) error {
		if call.Op == crashfs.OpWrite && call.Path == testChunkPath && call.Off == dataOff && next == nil {
			next = r.fs.Kill()
		}
		return nil
	})
	_ = r.do(backend.OpWrite, 0, content(2, block), 0) // its process is dead
	f, err := next.Open(testChunkPath)
	must(t, err)
	_, err = f.WriteAt(content(2, block), dataOff) // the kernel completes the call
	must(t, err)
	r.restartOn(next, smallOptions())
	r.rot(testChunkPath, 1)
	r.wantContent(0, content(2, block))
	r.wantDamaged(1)
}

func TestDamageThatWasSeenOutlastsPowerCuts(t *testing.T) {
	for seed := range uint64(20) {
		r := newRig(t, crashfs.Options{})
		r.write(0, content(1, 2*block))
		must(t, r.flush())
		r.write(0, content(2, block))
		r.rot(testChunkPath, 1)
		r.wantDamaged(1)
		r.cutPower(seed)
		must(t, r.store.Recover(t.Context(), testChunk.ID))
		if got := r.store.Damage(); len(got) != 1 || got[0].ChunkOff != block || got[0].Len != block {
			t.Fatalf("seed %d: the damage is %+v", seed, got)
		}
		r.wantDamaged(1)

		r.write(block, content(3, block))
		must(t, r.flush())
		r.cutPower(seed)
		r.wantContent(block, content(3, block))
		if got := r.store.Damage(); len(got) > 0 {
			t.Fatalf("seed %d: after a write of the block, the damage is %+v", seed, got)
		}
	}
}

func TestEveryDamagedRangeOfAFileIsListed(t *testing.T) {
	r := newRig(t, crashfs.Options{})
	r.write(0, content(1, 3*block))
	must(t, r.flush())
	for _, damaged := range []int64{0, 2} {
		r.rot(testChunkPath, damaged)
		r.wantDamaged(damaged)
	}
	if got := r.store.Damage(); len(got) != 2 || got[1].ChunkOff != 2*block {
		t.Errorf("the damage is %+v", got)
	}
}

func TestBlocksThatGetANewChecksumAfterAPowerCutAreNamed(t *testing.T) {
	r := newRig(t, crashfs.Options{})
	r.write(0, content(1, 3*block))
	r.reopen()
	r.write(0, content(2, block))
	must(t, r.flush())
	r.rot(testChunkPath, 2)
	var named []int
	opts := smallOptions()
	opts.Recomputed = func(_ backend.VolumeID, _ backend.ChunkID, blocks []int) { named = append(named, blocks...) }
	r.restartOn(r.fs.Crash(1), opts)
	must(t, r.store.Recover(t.Context(), testChunk.ID))
	if !slices.Equal(named, []int{0, 2}) {
		t.Errorf("the blocks %v are named", named)
	}
}

// Whatever the shadow holds, the store opens, and a read returns an error or what the file has.
func FuzzShadow(f *testing.F) {
	f.Add(uint16(0), []byte{1})
	f.Add(uint16(24*15+16), []byte{0xff, 0xff, 0xff, 0xff})
	f.Add(uint16(24*15+20), []byte{0xff, 0xff, 0xff, 0xff})
	f.Add(uint16(15*block), []byte{1, 2, 3, 4})
	f.Fuzz(func(t *testing.T, off uint16, noise []byte) {
		r := newRig(t, crashfs.Options{})
		r.write(0, content(1, block))
		next := r.fs.Kill()
		shadow, err := next.Open(smallOptions().Shadow)
		must(t, err)
		_, err = shadow.WriteAt(noise, int64(off))
		must(t, err)
		r.restartOn(next, smallOptions())
		if got, err := r.read(0, block); err == nil && !slices.Equal(got, content(1, block)) {
			t.Error("the read returns other data")
		}
	})
}
