package copyset

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/testkit/tier"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func (p peers) ListChanges(ctx context.Context, server backend.ServerID, _ backend.CopysetID, req ChangesRequest) (Changes, error) {
	r, err := p.replica(server)
	if err != nil {
		return Changes{}, err
	}
	return r.ListChanges(ctx, req)
}

// slowPeers take a second to read a chunk, and count the paced comparisons.
type slowPeers struct {
	peers
	paced *atomic.Int64
}

func (p slowPeers) Export(ctx context.Context, s backend.ServerID, id backend.CopysetID, req ExportRequest, emit func(Block) error) (ExportInfo, error) {
	took := time.Second * time.Duration(req.Only.count()) * BlockBytes / testChunkSize
	if req.Only == nil && req.Count == 0 {
		p.paced.Add(1)
		took = time.Second
	}
	if !waits.Sleep(ctx, took) {
		return ExportInfo{}, ctx.Err()
	}
	return p.peers.Export(ctx, s, id, req, emit)
}

// startFarBehind starts a follower that lacks so many chunks.
func startFarBehind(t *testing.T, chunks backend.ChunkID) (g *rig, c *client, m *member, paced *atomic.Int64) {
	paced = new(atomic.Int64)
	g = newRig(t, 3, func(o *Options) { o.TrailingLogs, o.Peers = 1, slowPeers{o.Peers.(peers), paced} })
	c, m = g.client(1), g.follower()
	g.stop(m.id)
	for id := range chunks {
		c.write(id, 0, pattern(1, testChunkSize))
	}
	g.leaveBehind()
	g.start(m, nil)
	return g, c, m, paced
}

func TestCatchUpEndsThoughTheLogIsTruncatedDuringEachComparison(t *testing.T) {
	for _, chunks := range tier.Size([]backend.ChunkID{8}, []backend.ChunkID{8, 700}) { // 700 take longer than a source tracks changes unasked
		virtual.Run(t, func(t *testing.T) {
			g, c, m, paced := startFarBehind(t, chunks)
			for i := 0; m.replica.Load().Applied() < g.leader().replica.Load().Applied(); i++ {
				if i > int(chunks) {
					t.Fatal("the follower has not caught up in the time of three comparisons")
				}
				g.must(g.leader().replica.Load().Snapshot())
				for k := range 8 {
					c.write(backend.ChunkID(8*i+k)%chunks, int64(i%16)*BlockBytes, pattern(byte(i), BlockBytes))
				}
				time.Sleep(3 * time.Second)
			}
			if got := paced.Load(); got != int64(chunks) {
				t.Errorf("%d comparisons of %d chunks", got, chunks)
			}
			g.wantSameChunks()
		})
	}
}

func TestCatchUpInRoundsLeavesTheSameChunks(t *testing.T) {
	for seed := range tier.Size[uint64](2, 12) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				g, c, m, _ := startFarBehind(t, 6)
				random := rand.New(rand.NewPCG(seed, 0))
				for i := range 200 {
					id, off := backend.ChunkID(random.IntN(9)), 512*random.Int64N(100)
					switch n := random.IntN(100); {
					case n == 0 && g.leader() != m && i > 100:
						g.restart(g.leader().id)
					case n < 4:
						g.must(c.do(c.change(backend.OpTrim, id, 0, nil, testChunkSize)))
					case n < 20:
						g.must(c.do(c.change(backend.OpTrim, id, off, nil, 2*BlockBytes)))
					default:
						c.write(id, off, pattern(byte(i), 1+random.IntN(BlockBytes)))
					}
					if i%3 == 0 {
						g.must(g.leader().replica.Load().Snapshot())
					}
					time.Sleep(150 * time.Millisecond)
				}
				time.Sleep(20 * time.Second)
				g.wantSameChunks()
			})
		})
	}
}

func TestReplayOfOlderEntriesMakesBlocksStale(t *testing.T) {
	s := resync{upTo: 10, stale: map[backend.ChunkID]BlockSet{1: nil}}
	s.replayed(9, []backend.Op{{Chunk: chunkRef(1), Off: BlockBytes - 1, Len: 2}, {Chunk: chunkRef(2), Len: 1}})
	s.replayed(10, []backend.Op{{Chunk: chunkRef(1), Off: 5 * BlockBytes, Len: 1}})
	if got := fmt.Sprint(s.stale); got != fmt.Sprint(map[backend.ChunkID]BlockSet{1: {0b11}}) {
		t.Errorf("stale blocks: %s", got)
	}
}

// narrowPeers send half a MiB a second.
type narrowPeers struct{ peers }

func (p narrowPeers) Export(ctx context.Context, s backend.ServerID, id backend.CopysetID, req ExportRequest, emit func(Block) error) (ExportInfo, error) {
	return p.peers.Export(ctx, s, id, req, func(b Block) error {
		time.Sleep(time.Second * BlockBytes / (512 << 10))
		return emit(b)
	})
}

func TestCatchUpEndsThoughClientsWriteFasterThanTheFollowerCopies(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, func(o *Options) { o.TrailingLogs, o.Peers = 1, narrowPeers{o.Peers.(peers)} })
		c, m, leader := g.client(1), g.follower(), g.leader().replica.Load()
		g.stop(m.id)
		const chunks = 32
		for i := 0; i <= chunks || m.replica.Load().Applied()+2 < leader.Applied(); i++ {
			if i > 20*chunks {
				t.Fatal("the follower does not catch up")
			}
			c.write(backend.ChunkID(i%chunks), 0, pattern(byte(i/chunks), testChunkSize))
			time.Sleep(time.Second * testChunkSize / (600 << 10))
			if i%16 == 0 {
				g.must(leader.Snapshot())
			}
			if i == chunks {
				g.start(m, nil)
			}
		}
		g.wantSameChunks()
	})
}

// A chunk that was first written after a snapshot has a layer, but no file of its own. Both peers of the absent follower have
// lost that knowledge, as they do when their raft snapshots rot, and take the file for lost.
func TestCatchUpKeepsTheLastCopyOfAnEmptyChunk(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, func(o *Options) { o.TrailingLogs = 1 })
		c, m := g.client(1), g.follower()
		g.cut(1)
		c.write(1, 0, pattern(1, BlockBytes))
		g.snapshotAll()
		if _, exists := m.store.Age(1); exists || !m.replica.Load().state.Chunks.Shown(1) {
			t.Fatal("the chunk has a file, or does not exist")
		}
		g.stop(m.id)
		for i := range 4 {
			c.write(2, 0, pattern(byte(i), BlockBytes))
		}
		g.leaveBehind()
		for _, peer := range g.members {
			if peer != m {
				g.restart(peer.id)
				peer.store.Expect(1, 1)
			}
		}
		g.start(m, nil)
		g.awaitAllApplied()
		if !bytes.Equal(contentOf(t, m, 1), make([]byte, testChunkSize)) {
			t.Fatal("the follower's chunk is not empty")
		}
		c.want(1, BlockBytes, make([]byte, BlockBytes))
	})
}
