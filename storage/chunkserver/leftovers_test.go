package chunkserver

import (
	"errors"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

func TestFilesOfNoReplicaAreDeletedOnceAllReplicasKnowTheirs(t *testing.T) {
	tier.SkipQuick(t)
	const kept, leftover = 1, 99
	c := startCluster(t, 3, 1, nil)
	c.dial().write(1, kept, 0, 7)
	eventually(t, "the write", func() bool { return c.hasChunk(2, kept) })
	if err := c.servers[2].replicas.get(1).Snapshot(); err != nil { // so that no replay uses the file
		t.Fatal(err)
	}
	for i := range c.servers {
		c.kill(i)
	}
	store, err := chunkstore.Open(c.disks[2], "/data/chunks", chunkstore.Options{})
	if err != nil {
		t.Fatal(err)
	}
	op := &backend.Op{Kind: backend.OpWrite, Volume: 5, Chunk: backend.ChunkRef{ID: leftover, Size: backend.MinChunkSize}, Len: 1, Data: []byte{1}}
	if err := errors.Join(testkit.Do(store, op), store.Close()); err != nil {
		t.Fatal(err)
	}

	c.start(2)
	var beats int
	c.mds.edit(func(m *fakeMDS) { beats = m.beats[3] })
	c.mds.await(t, "some heartbeats", func(m *fakeMDS) bool { return m.beats[3] > beats+3 })
	if !c.hasChunk(2, leftover) {
		t.Fatal("a file was deleted before the replica had applied its log")
	}
	c.start(0)
	c.start(1)
	eventually(t, "the sweep", func() bool { return !c.hasChunk(2, leftover) })
	if !c.hasChunk(2, kept) {
		t.Error("the file of the replica was deleted")
	}
}
