package repository

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

func TestManifestsDoNotGrowWithTheNumberOfBackups(t *testing.T) {
	r := newRig(t, 1)
	var ref Ref
	for i := range int64(3 * minPacksToMerge) {
		r.write(i*frameSize, block)
		ref = r.backUp()
	}
	if packs := len(must(r.repo.Manifest(t.Context(), ref)).Packs); packs > minPacksToMerge+3 {
		t.Errorf("the last manifest names %d packs", packs)
	}
	r.expect(ref, r.blocks)
}

func TestRecentBackupsAreFoundAfterARename(t *testing.T) {
	r := newRig(t, 1)
	r.write(0, block)
	ref := r.backUp()
	if found := must(r.repo.ListRecent(t.Context(), ref.Series, "renamed")); !slices.Equal(found, []Ref{ref}) {
		t.Errorf("found %v, want %v", found, ref)
	}
}

// chunkList is a Sink that notes where it gets whole chunks.
type chunkList struct {
	mu      sync.Mutex
	numbers []int64
}

func (l *chunkList) Write(_ context.Context, data []byte, off int64) error {
	if len(data) != chunkSize || off%chunkSize != 0 {
		return fmt.Errorf("a write of %d bytes at %d", len(data), off)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.numbers = append(l.numbers, off/chunkSize)
	return nil
}

func (*chunkList) Flush(context.Context) error { return nil }

func TestDirtySinkGetsTheStoredChunksOrWithoutThatListAll(t *testing.T) {
	r := newRig(t, 1)
	r.size = regionSize + chunkSize + block
	want := func(m *Manifest, numbers ...int64) {
		t.Helper()
		var to chunkList
		must(r.repo.Restore(t.Context(), m, DirtySink{&to}, false, r, RestorePoint{}))
		slices.Sort(to.numbers)
		if !slices.Equal(to.numbers, numbers) {
			t.Errorf("the chunks %v are written, want %v", to.numbers, numbers)
		}
	}
	backUp := func() *Manifest { return must(r.repo.Manifest(t.Context(), r.backUp())) }
	want(backUp())
	r.write(chunkSize-block, 2*block)
	r.blocks[3*chunkSize+block] = string(zeros[:block])
	r.blocks[r.size-block] = string(zeros[:block])
	want(backUp(), 0, 1, 3, 17)
	delete(r.blocks, 3*chunkSize+block)
	m := backUp()
	want(m, 0, 1, 17)
	m.Stored, m.Snapshot.Size = nil, 3*chunkSize+block
	want(m, 0, 1, 2, 3)
}

func TestBackupFromCurveBSHasTheBlockSizeOfItsData(t *testing.T) {
	for signatureAt, want := range map[int64]int64{block: 4096, 2 * block: 512} {
		r := newRig(t, 1)
		source := &image{rig: r, blocks: map[int64]string{signatureAt: "EFI PART"}}
		of := Snapshot{Volume: "v", Name: "s", ID: 1, Time: time.Unix(1, 0), Size: r.size, Geometry: backend.Geometry{BlockSize: 4096}, ClusterBlocks: true}
		ref := r.repo.newRef(SeriesOf("here", backend.VolumeInfo{ID: 1}), of, false)
		must(r.repo.Write(t.Context(), ref, of, source, r, WritePoint{}))
		if got := must(r.repo.Manifest(t.Context(), ref)).Snapshot.Geometry.BlockSize; got != want {
			t.Errorf("with a signature at %d, the blocks have %d bytes", signatureAt, got)
		}
	}
}
