package curvebs

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// Some releases make a new chunk from the file of a deleted one, without clearing it, so unwritten blocks would show
// old data. On those releases, the owner of a volume fills a missing chunk with zeros before it first writes to it. The
// fill is one call, so no crash leaves it half done. A chunk exists a moment before its zeros do, so a read that
// overlaps a fill is repeated. Other clients do not fill, so zeros that a user asks for must still be written.

// fillsAtOnce bounds the fills of one client, as each keeps a raft log busy for as long as thousands of small writes.
const fillsAtOnce = 2

// zeros is the payload of a fill. Its pages are never written, so they take no memory.
var zeros [backend.MaxChunkSize]byte

// fills is what a client knows of the chunks of one volume that it has written.
type fills struct {
	chunks sync.Map // a *chunkFill for each backend.ChunkID
	// begun and ended count the fills. A read has overlapped no fill if begun, at the end of the read, equals what
	// ended was at its start.
	begun, ended atomic.Uint64
}

// chunkFill is the state of one chunk.
type chunkFill struct {
	exists atomic.Bool
	// ended is the value of fills.ended after this chunk's fill, or 0 if it had none. It is unended from the start of a
	// fill until the fill is known to have been applied.
	ended atomic.Uint64
	// mu is held during a fill, and during a read that must not overlap one.
	mu waits.Mutex
}

const unended = ^uint64(0)

func (f *fills) of(id backend.ChunkID) *chunkFill {
	state, known := f.chunks.Load(id)
	if !known {
		state, _ = f.chunks.LoadOrStore(id, new(chunkFill))
	}
	return state.(*chunkFill)
}

// overlapped reports whether a chunk may have been filled during a read. since is the value of f.ended when the read
// began.
func (f *fills) overlapped(id backend.ChunkID, since uint64) bool {
	if f.begun.Load() == since {
		return false
	}
	state, known := f.chunks.Load(id)
	return known && state.(*chunkFill).ended.Load() > since
}

// mayFill reports whether a chunk may need a fill before a write. A sharer never fills, because another client may be
// writing the chunk. Chunks for which a lazy clone has data in its source are not filled either.
func (c *chunks) mayFill(f *file, chunk backend.ChunkRef) bool {
	return !c.release.ClearsChunks && !c.opts.Shared && f.sourceOf(chunk) == nil && !f.fills.of(chunk.ID).exists.Load()
}

// writeFirst is write for a chunk that may be missing.
func (c *chunks) writeFirst(ctx context.Context, s *session, leader *server, op *backend.Op) error {
	all, state := &s.file.fills, s.file.fills.of(op.Chunk.ID)
	if !state.mu.Acquire(ctx) {
		return callError(leader, ctx.Err())
	}
	whole := op.Len == op.Chunk.Size
	err := c.fill(ctx, s, leader, op, state)
	if err == nil && state.ended.Load() == unended {
		state.ended.Store(all.ended.Add(1))
	}
	filled := err == nil && !state.exists.Swap(true)
	state.mu.Unlock()
	if err != nil || whole && filled {
		return err
	}
	return c.send(ctx, s, leader, op.Chunk, op.Off, op.Data, op.Seq)
}

// fill makes sure that a chunk exists. A write of the whole chunk is its own fill. The caller has locked state.
func (c *chunks) fill(ctx context.Context, s *session, leader *server, op *backend.Op, state *chunkFill) error {
	data, seq := op.Data, op.Seq
	if state.exists.Load() {
		return nil
	}
	if op.Len < op.Chunk.Size {
		sns, err := snsAt(ctx, leader, op.Chunk)
		if err == nil && (len(sns) == 0 || state.ended.Load() == unended) {
			sns, err = c.confirmedSNs(ctx, leader, op.Chunk)
		}
		if err != nil || len(sns) > 0 {
			return err
		}
		data, seq = zeros[:op.Chunk.Size], 0 // no write has seq 0, so all writes wait for a fill that is in doubt
	}
	if err := c.filling.Acquire(ctx, 1); err != nil {
		return callError(leader, err)
	}
	defer c.filling.Release(1)
	if state.ended.Swap(unended) != unended {
		s.file.fills.begun.Add(1)
	}
	return c.send(ctx, s, leader, op.Chunk, 0, data, seq)
}

// readAfterFill repeats a read that may have found a new chunk before it had its zeros.
func (c *chunks) readAfterFill(ctx context.Context, f *file, leader *server, op *backend.Op) error {
	state := f.fills.of(op.Chunk.ID)
	if !state.mu.Acquire(ctx) {
		return callError(leader, ctx.Err())
	}
	defer state.mu.Unlock()
	if state.ended.Load() == unended { // a fill without an answer may be in the log
		if err := c.barrier(ctx, leader, op.Chunk); err != nil {
			return err
		}
	}
	r := c.newRead(f, leader, op)
	_, err := leader.do(ctx, &r.Call)
	return r.outcome(err)
}
