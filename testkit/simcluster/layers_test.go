//go:build planted && !race

package simcluster

import (
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// The locks of a store with layers are held across disk IO. If one of them stopped virtual time, this test would hang
// every time, and the simulations of sites that keep their volumes in a directory would hang at times.
func TestSnapshotsWaitInVirtualTimeForAWriteToASlowDisk(t *testing.T) {
	planted.Simulate()
	virtual.Run(t, func(t *testing.T) {
		fs := crashfs.New(crashfs.Options{})
		store, err := chunkstore.Open(fs, chunksDir, chunkstore.Options{Layers: true, Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		defer store.Close()
		set := func(v chunkstore.Versions) {
			if err := store.SetVersions(t.Context(), map[backend.VolumeID]chunkstore.Versions{1: v}); err != nil {
				t.Error(err)
			}
		}
		set(chunkstore.Versions{Head: 1})

		const slow = time.Second
		fs.OnCall(func(call crashfs.Call) error {
			if call.Op == crashfs.OpWrite && call.Len == blockBytes {
				time.Sleep(slow)
			}
			return nil
		})
		start, done := time.Now(), make(waits.Done[backend.Op], 1)
		chunk := backend.ChunkRef{ID: 1, Size: chunkBytes}
		store.Submit(&backend.Op{Kind: backend.OpWrite, Volume: 1, Epoch: 1, Chunk: chunk, Len: blockBytes, Data: append(make([]byte, blockBytes-1), 1), Done: done})
		time.Sleep(slow / 2)
		var snapshots sync.WaitGroup
		for range 2 {
			snapshots.Go(func() {
				set(chunkstore.Versions{Head: 2, Snapshots: []uint32{1}})
				if time.Since(start) < slow {
					t.Error("a snapshot has not waited for the write")
				}
			})
		}
		snapshots.Wait()
		if op := <-done; op.Err != nil {
			t.Error(op.Err)
		}
	})
}
