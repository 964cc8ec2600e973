package chunkserver

import (
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func TestFencesShareAnEntryOnlyOnceAllServersCanReadIt(t *testing.T) {
	const count = 50
	for _, clusterVersion := range []uint32{version.Release5, version.Release6} {
		virtual.Run(t, func(t *testing.T) {
			p := startPlacing(t, clusterVersion)
			var chunks []backend.ChunkID
			for id := range backend.ChunkID(count) {
				chunks = append(chunks, 1+2*id)
			}
			if err := p.router.FenceChunks(t.Context(), 1, chunks); err != nil {
				t.Fatal(err)
			}
			if fenced, err := p.router.FindFenced(t.Context(), 1, append(chunks, 2)); !slices.Equal(fenced, chunks) {
				t.Errorf("%v are fenced (%v)", fenced, err)
			}
			if entries := p.servers[0].replicas.get(1).Status().Applied; (entries < count) != (clusterVersion == version.Release6) {
				t.Errorf("a cluster of version %d has logged %d entries for %d fences", clusterVersion, entries, count)
			}
		})
	}
}
