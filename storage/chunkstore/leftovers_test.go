package chunkstore_test

import (
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

func TestDeleteLeftoversSparesWhatIsClaimedOrUsed(t *testing.T) {
	const claimed, used, leftover, created = 1, 2, 3, 4
	r := newRig(t, crashfs.Options{})
	do := func(kind backend.OpKind, id backend.ChunkID) {
		must(r, testkit.Do(r.store, &backend.Op{Kind: kind, Volume: 1, Chunk: backend.ChunkRef{ID: id, Size: modelChunkSize}, Len: block, Data: content(1, block)}))
	}
	for _, id := range []backend.ChunkID{claimed, used, leftover} {
		do(backend.OpWrite, id)
	}
	must(r, r.store.Close())
	var err error
	r.store, err = chunkstore.Open(r.fs, storeDir, chunkstore.Options{Replicated: true, Logger: quiet})
	must(r, err)
	do(backend.OpRead, used)
	do(backend.OpWrite, created)
	r.store.EvictAll()
	n, err := r.store.DeleteLeftovers(t.Context(), func(id backend.ChunkID) bool { return id == claimed })
	must(r, err)
	if ids, _ := r.store.ChunkIDs(t.Context()); n != 1 || !slices.Equal(ids, []backend.ChunkID{claimed, used, created}) {
		t.Errorf("deleted %d files, left %v", n, ids)
	}
}
