package chunkstore

import (
	"errors"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/disk"
)

func TestChunksWithoutAFileCostNoSyncAndNoMemory(t *testing.T) {
	s, err := Open(disk.OS(), t.TempDir(), Options{Layers: true})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	ctx, done := t.Context(), make(waits.Done[backend.Op], 1)
	var chunks []backend.ChunkRef
	for id := range backend.ChunkID(300) {
		chunks = append(chunks, backend.ChunkRef{ID: id + 1, Size: backend.MinChunkSize})
	}
	s.Submit(&backend.Op{Kind: backend.OpWrite, Flags: backend.FlagFUA, Volume: 1, Chunk: chunks[0], Len: 1, Data: []byte{1}, Done: done})
	err = errors.Join((<-done).Err, s.SetVersions(ctx, map[backend.VolumeID]Versions{1: {Head: 2, Snapshots: []uint32{1}}}))
	for _, ref := range chunks {
		_, err1 := s.Changes(ctx, 1, 1, ref)
		_, err2 := s.Extents(ctx, 1, ref, 0, ref.Size, nil)
		err = errors.Join(err, err1, err2)
	}
	stacks, before := len(s.layers.stacks.of), s.counters.dirSyncs.Load()
	err = errors.Join(err, s.Delete(ctx, 1, chunks))
	if syncs := s.counters.dirSyncs.Load() - before; err != nil || stacks > 1 || syncs != 1 {
		t.Errorf("one file has cost %d stacks and %d syncs of directories: %v", stacks, syncs, err)
	}
}
