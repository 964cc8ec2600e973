package chunkstore_test

import (
	"bytes"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

func TestInventoryIsOfStoresThatWereClosedInOrder(t *testing.T) {
	fs := crashfs.New(crashfs.Options{})
	s, err := chunkstore.Open(fs, storeDir, chunkstore.Options{Logger: quiet})
	must(t, err)
	write := &backend.Op{Kind: backend.OpWrite, Volume: 1, Chunk: testChunk, Len: block, Data: content(1, block)}
	must(t, testkit.Do(s, write))
	if s.Inventory() != nil {
		t.Error("of an open store")
	}
	// What was not flushed is durable by the time there is an inventory.
	must(t, s.Close())
	inventory := s.Inventory()
	if inventory == nil {
		t.Fatal("none of a closed store")
	}
	for name, machine := range map[string]*crashfs.FS{"at once": fs, "after a power cut": fs.Crash(1)} {
		next, err := chunkstore.Open(machine, storeDir, chunkstore.Options{Logger: quiet, Inventory: inventory})
		must(t, err)
		if n := next.Stats().Chunks; n != 1 {
			t.Errorf("%s: %d chunks", name, n)
		}
		read := &backend.Op{Kind: backend.OpRead, Volume: 1, Chunk: testChunk, Len: block, Data: make([]byte, block)}
		if err := testkit.Do(next, read); err != nil || !bytes.Equal(read.Data, write.Data) {
			t.Errorf("%s: read: %v", name, err)
		}
		if err := next.Close(); err != nil {
			t.Error(err)
		}
	}
}

func TestCleanAllMakesDurableWhatIsInMemory(t *testing.T) {
	fs := crashfs.New(crashfs.Options{})
	s, err := chunkstore.Open(fs, storeDir, chunkstore.Options{Logger: quiet, CleanAfter: time.Hour})
	must(t, err)
	defer s.Close()
	write := &backend.Op{Kind: backend.OpWrite, Volume: 1, Chunk: testChunk, Len: block, Data: content(1, block)}
	must(t, testkit.Do(s, write))
	must(t, s.CleanAll(t.Context()))
	after, err := chunkstore.Open(fs.Crash(1), storeDir, chunkstore.Options{Logger: quiet})
	must(t, err)
	defer after.Close()
	read := &backend.Op{Kind: backend.OpRead, Volume: 1, Chunk: testChunk, Len: block, Data: make([]byte, block)}
	if err := testkit.Do(after, read); err != nil || !bytes.Equal(read.Data, write.Data) {
		t.Errorf("read after a power cut: error %v", err)
	}
	if n := after.Stats().ReconciledChunks; n != 0 {
		t.Errorf("%d chunks reconciled", n)
	}
	if err := testkit.Do(s, write); err != nil {
		t.Errorf("a store goes on after CleanAll: %v", err)
	}
}
