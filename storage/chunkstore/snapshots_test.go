package chunkstore_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

// pairs writes numbers to two volumes: each to the first, and once that is acknowledged, to the
// second.
type pairs struct {
	store *chunkstore.Store
	stop  atomic.Bool
	wg    sync.WaitGroup
	err   atomic.Pointer[error]
}

const pairWriters = 4

func pairChunk(volume backend.VolumeID) backend.ChunkRef {
	id, _ := volume.Split()
	return backend.ChunkRef{ID: backend.ChunkID(id), Size: modelChunkSize}
}

func (p *pairs) start() {
	for writer := range int64(pairWriters) {
		p.wg.Go(func() {
			for n := uint64(1); !p.stop.Load(); n++ {
				for volume := backend.VolumeID(1); volume <= 2; volume++ {
					data := binary.LittleEndian.AppendUint64(nil, n)
					op := &backend.Op{Kind: backend.OpWrite, Volume: volume, Chunk: pairChunk(volume), Off: writer * 512, Len: 8, Data: data}
					if err := testkit.Do(p.store, op); err != nil {
						p.err.Store(&err)
						return
					}
				}
			}
		})
	}
}

// numbers returns what each writer has written last, as a volume or a snapshot shows it.
func (p *pairs) numbers(t *testing.T, volume backend.VolumeID) (n [pairWriters]uint64) {
	data := make([]byte, block)
	must(t, testkit.Do(p.store, &backend.Op{Kind: backend.OpRead, Volume: volume, Chunk: pairChunk(volume), Len: block, Data: data}))
	for i := range n {
		n[i] = binary.LittleEndian.Uint64(data[i*512:])
	}
	return n
}

// TestSnapshotsAreOfOneMoment takes snapshots of two volumes while one is always written after the
// other.
func TestSnapshotsAreOfOneMoment(t *testing.T) {
	for name, together := range map[string]bool{"together": true, "one after the other": false} {
		t.Run(name, func(t *testing.T) {
			s, err := chunkstore.Open(crashfs.New(crashfs.Options{}), storeDir, smallOptions())
			must(t, err)
			p := &pairs{store: s}
			p.start()
			defer func() {
				p.stop.Store(true)
				p.wg.Wait()
				if err := errors.Join(s.Close()); err != nil || p.err.Load() != nil {
					t.Error(err, p.err.Load())
				}
			}()
			torn := false
			var versions chunkstore.Versions
			for version := uint32(1); version <= 200 && !torn; version++ {
				versions = chunkstore.Versions{Head: version + 1, Snapshots: append(versions.Snapshots, version)}
				steps := []map[backend.VolumeID]chunkstore.Versions{{1: versions, 2: versions}}
				if !together {
					steps = []map[backend.VolumeID]chunkstore.Versions{{1: versions}, {2: versions}}
				}
				for i, of := range steps {
					for last := p.numbers(t, 1); i > 0 && p.numbers(t, 1) == last; {
						runtime.Gosched() // until more is written
					}
					must(t, s.SetVersions(context.Background(), of))
				}
				first, second := p.numbers(t, backend.VolumeID(1).At(version)), p.numbers(t, backend.VolumeID(2).At(version))
				for i := range first {
					torn = torn || first[i] < second[i] || first[i] > second[i]+1
				}
				if again := p.numbers(t, backend.VolumeID(1).At(version)); again != first {
					t.Fatalf("snapshot %d showed %d, and now %d", version, first, again)
				}
			}
			if torn == together {
				t.Errorf("snapshots that were taken %s: of different moments: %v", name, torn)
			}
		})
	}
}

// layered is a store with one volume that has a snapshot of what was written before.
func layered(t *testing.T, written []byte) (*rig, backend.VolumeID) {
	r := newRig(t, crashfs.Options{})
	r.write(0, written)
	must(t, r.store.SetVersions(t.Context(), map[backend.VolumeID]chunkstore.Versions{1: {Head: 2, Snapshots: []uint32{1}}}))
	return r, backend.VolumeID(1).At(1)
}

func (r *rig) show(t *testing.T, volume backend.VolumeID, length int64) []byte {
	data := make([]byte, length)
	must(t, testkit.Do(r.store, &backend.Op{Kind: backend.OpRead, Volume: volume, Chunk: testChunk, Len: length, Data: data}))
	return data
}

func TestSnapshotCannotBeWritten(t *testing.T) {
	r, snapshot := layered(t, content(1, block))
	for _, kind := range []backend.OpKind{backend.OpWrite, backend.OpTrim, backend.OpZero} {
		op := &backend.Op{Kind: kind, Volume: snapshot, Chunk: testChunk, Len: block}
		if kind == backend.OpWrite {
			op.Data = content(2, block)
		}
		if err := testkit.Do(r.store, op); !errors.Is(err, backend.ErrReadOnly) {
			t.Errorf("%v: %v", kind, err)
		}
	}
	if !bytes.Equal(r.show(t, snapshot, block), content(1, block)) {
		t.Error("it has changed")
	}
}

// TestFreedBlocksAreHolesAboveASnapshot: the volume shows a hole, the snapshot its data.
func TestFreedBlocksAreHolesAboveASnapshot(t *testing.T) {
	r, snapshot := layered(t, content(1, 4*block))
	op := &backend.Op{Kind: backend.OpTrim, Volume: 1, Chunk: testChunk, Off: block, Len: 2 * block}
	must(t, testkit.Do(r.store, op))
	for volume, want := range map[backend.VolumeID][]backend.Extent{
		1:        {{Length: block}, {Length: 2 * block, Hole: true}, {Length: block}},
		snapshot: {{Length: 4 * block}},
	} {
		got, err := r.store.Extents(t.Context(), volume, testChunk, 0, 4*block, nil)
		if err != nil || len(got) != len(want) {
			t.Errorf("%v: %v, %v", volume, got, err)
			continue
		}
		for i := range want {
			if got[i] != want[i] {
				t.Errorf("%v: %v, expected %v", volume, got, want)
			}
		}
	}
}

// TestRemovedSnapshotsGiveSpaceBack: after the last one, a chunk is one file again.
func TestRemovedSnapshotsGiveSpaceBack(t *testing.T) {
	for name, rewritten := range map[string]int64{"little rewritten": 2, "most rewritten": 12, "all rewritten": 16} {
		t.Run(name, func(t *testing.T) {
			r, _ := layered(t, content(1, 16*block))
			r.write(0, content(2, int(rewritten)*block))
			before := r.show(t, 1, 16*block)
			used := func() int64 {
				n, err := r.store.Usage(t.Context(), []backend.ChunkRef{testChunk})
				must(t, err)
				return n
			}
			with := used()
			must(t, r.store.SetVersions(t.Context(), map[backend.VolumeID]chunkstore.Versions{1: {Head: 2}}))
			must(t, r.store.Merge(t.Context(), 1, testChunk))
			if n := r.store.Stats().Chunks; n != 1 {
				t.Errorf("the chunk has %d files", n)
			}
			if now := used(); now > with-rewritten*block {
				t.Errorf("it takes %d bytes, and took %d with %d blocks of a snapshot", now, with, rewritten)
			}
			if !bytes.Equal(r.show(t, 1, 16*block), before) {
				t.Error("the volume has changed")
			}
		})
	}
}

// TestMergedLayerStaysAway: after a merge, a crash may undo the removal of the upper layer. It must not
// hide what was made durable in the lower one since.
func TestMergedLayerStaysAway(t *testing.T) {
	if losesWriteAfterMerge(t, "") {
		t.Error("a durable write is lost")
	}
}

func losesWriteAfterMerge(t *testing.T, bug string) bool {
	fs := crashfs.New(crashfs.Options{})
	open := func(fs *crashfs.FS, versions chunkstore.Versions) *rig {
		s, err := chunkstore.Open(fs, storeDir, smallOptions().WithBug(bug))
		if err == nil {
			err = s.SetVersions(t.Context(), map[backend.VolumeID]chunkstore.Versions{1: versions})
		}
		must(t, err)
		t.Cleanup(func() { _ = s.Close() })
		return &rig{T: t, fs: fs, store: s}
	}
	r := open(fs, chunkstore.Versions{Head: 1})
	r.write(0, content(1, 16*block))
	must(t, r.store.SetVersions(t.Context(), map[backend.VolumeID]chunkstore.Versions{1: {Head: 2, Snapshots: []uint32{1}}}))
	r.write(0, content(2, block))
	must(t, r.flush())
	removed := chunkstore.Versions{Head: 2}
	must(t, r.store.SetVersions(t.Context(), map[backend.VolumeID]chunkstore.Versions{1: removed}))
	must(t, r.store.Merge(t.Context(), 1, testChunk))
	must(t, r.do(backend.OpWrite, 0, content(3, block), backend.FlagFUA))
	lost := false
	for seed := range uint64(20) {
		lost = lost || !bytes.Equal(open(fs.Crash(seed), removed).show(t, 1, block), content(3, block))
	}
	return lost
}

func TestDataWithTheChecksumOfZerosIsData(t *testing.T) {
	want := make([]byte, block)
	binary.LittleEndian.PutUint64(want, crc32.Castagnoli<<1|1) // the polynomial changes no CRC
	r, _ := layered(t, make([]byte, 2*block))
	r.write(0, want)
	r.write(block, want[:8])
	r.wantContent(0, slices.Concat(want, want))
}

// A trim of a whole chunk removes its only layer, and a merge then forgets that layer before the removal is durable.
func TestForcedTrimOfALayerThatWasJustRemovedIsDurable(t *testing.T) {
	r := newRig(t, crashfs.Options{})
	versions := map[backend.VolumeID]chunkstore.Versions{1: {Head: 2, Snapshots: []uint32{1}}}
	must(t, r.store.SetVersions(t.Context(), versions))
	r.write(0, content(1, block))
	must(t, r.store.FlushVolume(1))
	versions[1] = chunkstore.Versions{Head: 2}
	must(t, r.store.SetVersions(t.Context(), versions))
	must(t, testkit.Do(r.store, &backend.Op{Kind: backend.OpTrim, Volume: 1, Chunk: testChunk, Len: testChunk.Size}))
	must(t, r.store.Merge(t.Context(), 1, testChunk))
	must(t, testkit.Do(r.store, &backend.Op{Kind: backend.OpTrim, Flags: backend.FlagFUA, Volume: 1, Chunk: testChunk, Len: block}))
	for seed := range uint64(16) {
		s, err := chunkstore.Open(r.fs.Crash(seed), storeDir, smallOptions())
		must(t, err)
		must(t, s.SetVersions(t.Context(), versions))
		got := (&rig{store: s}).show(t, 1, block)
		must(t, s.Close())
		if !bytes.Equal(got, make([]byte, block)) {
			t.Fatalf("seed %d: the trimmed block is back", seed)
		}
	}
}

func TestLostLayerGoesOnceAllItsBlocksAreOverwritten(t *testing.T) {
	r, _ := layered(t, content(1, block))
	must(t, r.store.Close())
	files, err := r.fs.ReadDir(fmt.Sprintf("%s/%02x", storeDir, uint8(testChunk.ID)))
	must(t, err)
	must(t, r.fs.Wipe(fmt.Sprintf("%s/%02x/%s", storeDir, uint8(testChunk.ID), files[0]), 0, 64))
	r.store, err = chunkstore.Open(r.fs, storeDir, smallOptions())
	must(t, err)
	defer r.store.Close()
	must(t, r.store.SetVersions(t.Context(), map[backend.VolumeID]chunkstore.Versions{1: {Head: 2, Snapshots: []uint32{1}}}))
	r.write(0, content(2, int(testChunk.Size)))
	must(t, r.store.SetVersions(t.Context(), map[backend.VolumeID]chunkstore.Versions{1: {Head: 2}}))
	must(t, r.store.Merge(t.Context(), 1, testChunk))
	if !bytes.Equal(r.show(t, 1, testChunk.Size), content(2, int(testChunk.Size))) || len(r.store.Damage()) > 0 {
		t.Errorf("the chunk has changed, or is damaged: %v", r.store.Damage())
	}
}
