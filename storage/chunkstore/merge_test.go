package chunkstore_test

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

// openLayers opens a store that keeps all layers in memory.
func openLayers(t *testing.T, fs *crashfs.FS, v chunkstore.Versions) *rig {
	opts := smallOptions()
	opts.MaxOpenChunks, opts.TableMemory = 1000, 0
	s, err := chunkstore.Open(fs, storeDir, opts)
	must(t, err)
	t.Cleanup(func() { _ = s.Close() })
	r := &rig{T: t, fs: fs, store: s}
	r.setVersions(v)
	return r
}

func (r *rig) setVersions(v chunkstore.Versions) {
	must(r, r.store.SetVersions(r.Context(), map[backend.VolumeID]chunkstore.Versions{1: v}))
}

func (r *rig) merge() {
	if err := r.store.Merge(r.Context(), 1, testChunk); err != nil {
		r.Error(err)
	}
}

// A client overwrites a copied block whenever the merge syncs, and the power fails at each step.
func TestMergeCatchesUpWithDurableWrites(t *testing.T) {
	removed := chunkstore.Versions{Head: 2}
	r, want := openLayers(t, crashfs.New(crashfs.Options{Unit: 4096}), chunkstore.Versions{Head: 1}), content(1, 16*block)
	r.write(0, want)
	r.setVersions(chunkstore.Versions{Head: 2, Snapshots: []uint32{1}})
	r.write(0, want[:block])
	r.setVersions(removed)
	r.write(block, want[block:]) // these must not add to the upper layer
	must(t, r.flush())
	var writing atomic.Bool
	writes, seed := 0, uint64(0)
	cut := func() {
		seed++
		openLayers(t, r.fs.Crash(seed), removed).wantContent(0, want)
	}
	r.fs.OnCall(func(c crashfs.Call) error {
		if writing.Load() || c.Op != crashfs.OpSyncData {
			return nil
		}
		cut()
		if writes < chunkstore.CatchUps && strings.HasSuffix(c.Path, "0000000000001234") {
			writing.Store(true)
			defer writing.Store(false)
			writes++
			copy(want, content(100+seed, block))
			return r.do(backend.OpWrite, 0, want[:block], backend.FlagFUA)
		}
		return nil
	})
	r.merge()
	r.fs.OnCall(nil)
	for range 8 {
		cut()
	}
	r.wantContent(0, want)
	if writes != chunkstore.CatchUps || r.store.Stats().Chunks != 1 {
		t.Errorf("%d rounds have left %d files", writes, r.store.Stats().Chunks)
	}
}

func TestDeepStacksAreReadRightWhileTheyAreMerged(t *testing.T) {
	rng, v := rand.New(rand.NewPCG(1, 2)), chunkstore.Versions{Head: 1}
	r, want := openLayers(t, crashfs.New(crashfs.Options{}), v), map[uint32][]byte{0: make([]byte, 16*block)}
	var merges sync.WaitGroup
	defer merges.Wait()
	for step := range 80 * *schedules {
		switch n := rng.IntN(10); {
		case n < 2 && len(v.Snapshots) < 12:
			want[v.Head] = bytes.Clone(want[0])
			v.Snapshots, v.Head = append(v.Snapshots, v.Head), v.Head+1
			r.setVersions(v)
		case n < 2:
			i := min(rng.IntN(20), len(v.Snapshots)-1) // often the newest
			delete(want, v.Snapshots[i])
			v.Snapshots = slices.Delete(v.Snapshots, i, i+1)
			r.setVersions(v)
		case n < 3:
			merges.Go(r.merge)
		default:
			off, data := rng.Int64N(30)*block/2, content(step, (1+rng.IntN(2))*block/2)
			r.write(off, data)
			copy(want[0][off:], data)
		}
		views := append([]uint32{0}, v.Snapshots...)
		for _, version := range []uint32{0, views[rng.IntN(len(views))]} {
			if !bytes.Equal(r.show(t, backend.VolumeID(1).At(version), 16*block), want[version]) {
				t.Fatalf("step %d: version %d has other data", step, version)
			}
		}
	}
}

func TestReadSkipsLayersThatLackItsBlock(t *testing.T) {
	r, _ := layered(t, content(1, block))
	v := chunkstore.Versions{Head: 2, Snapshots: []uint32{1}}
	for range 20 {
		r.write(block, content(2, block))
		v.Snapshots, v.Head = append(v.Snapshots, v.Head), v.Head+1
		r.setVersions(v)
	}
	r.wantContent(0, content(1, block))
	r.store.EvictAll()
	var opens atomic.Int32
	r.fs.OnCall(func(c crashfs.Call) error {
		if c.Op == crashfs.OpOpen {
			opens.Add(1)
		}
		return nil
	})
	r.wantContent(0, content(1, block))
	if opens.Load() > 1 {
		t.Errorf("it opens %d files", opens.Load())
	}
}

func TestMergeKeepsASnapshotThatIsMadeAsItBegins(t *testing.T) {
	r := openLayers(t, crashfs.New(crashfs.Options{}), chunkstore.Versions{Head: 1})
	r.write(0, content(1, block))
	err := r.store.MergeDuring(testChunk, chunkstore.Versions{Head: 2, Snapshots: []uint32{1}}, content(2, block))
	if err != nil || !bytes.Equal(r.show(t, backend.VolumeID(1).At(1), block), content(1, block)) {
		t.Errorf("the snapshot has changed (%v)", err)
	}
}

func TestReadsFindWhatWasMergedOutOfTheOldestLayer(t *testing.T) {
	v, want := chunkstore.Versions{Head: 1}, content(1, block)
	r := openLayers(t, crashfs.New(crashfs.Options{}), v)
	r.write(0, want)
	for range 3 {
		v.Snapshots, v.Head = append(v.Snapshots, v.Head), v.Head+1
		r.setVersions(v)
		r.write(block, content(2, 2*block))
	}
	r.wantContent(0, want) // from now on, reads skip the upper layers
	v.Snapshots = v.Snapshots[1:]
	r.setVersions(v)
	r.merge()
	r.wantContent(0, want)
}

// rot flips a bit in a block of a file.
func (r *rig) rot(path string, index int64) {
	r.Helper()
	_, _, dataOff := chunkstore.Layout(modelChunkSize)
	must(r, r.fs.Flip(path, dataOff+index*block+100, 3))
}

func TestMergeCarriesDamageAlong(t *testing.T) {
	for name, newer := range map[string]int64{"up": 14, "down": 2} {
		t.Run(name, func(t *testing.T) {
			r, want := openLayers(t, crashfs.New(crashfs.Options{}), chunkstore.Versions{Head: 1}), content(1, 16*block)
			r.write(0, want)
			r.setVersions(chunkstore.Versions{Head: 2, Snapshots: []uint32{1}})
			r.write(0, want[:newer*block])
			r.rot(testChunkPath, 15)
			r.rot(storeDir+"/34/0000020000001234", 0)
			r.setVersions(chunkstore.Versions{Head: 2})
			r.merge()
			if files := r.store.Stats().Chunks; files != 1 {
				t.Errorf("%d files are left", files)
			}
			r.wantContent(block, want[block:15*block])
			for _, damaged := range []int64{0, 15} {
				_, err := r.read(damaged*block, block)
				r.wantError("read of a damaged block", err, backend.ErrChecksum)
			}
		})
	}
}

func TestUnreadableLayerKeepsNoOthersFromBeingMerged(t *testing.T) {
	v := chunkstore.Versions{Head: 1}
	r := openLayers(t, crashfs.New(crashfs.Options{}), v)
	r.write(0, content(1, 2*block))
	for range 5 {
		v.Snapshots, v.Head = append(v.Snapshots, v.Head), v.Head+1
		r.setVersions(v)
		r.write(0, content(uint64(v.Head), block))
	}
	r.fs.OnCall(func(c crashfs.Call) error {
		if c.Op == crashfs.OpRead && c.Path == testChunkPath {
			return unix.EIO
		}
		return nil
	})
	r.setVersions(chunkstore.Versions{Head: v.Head})
	r.wantError("merge", r.store.Merge(t.Context(), 1, testChunk), backend.ErrIO)
	if files := r.store.Stats().Chunks; files != 2 {
		t.Errorf("%d files are left", files)
	}
	r.fs.OnCall(nil)
	r.merge()
	r.wantContent(block, content(1, 2*block)[block:])
}
