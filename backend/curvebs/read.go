package curvebs

import (
	"context"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/brpc"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
)

// chunkRead is the call for a read. It asks for whole blocks, and keeps the bytes that op asks for.
type chunkRead struct {
	brpc.Call
	op     *backend.Op
	file   *file
	leader *server
	// owner is set if the read belongs to the open that owns the volume, which has seen all writes to it.
	owner bool
	index *readIndex
	sent  time.Time
	// fills is how many fills of the volume had ended when the read began.
	fills   uint64
	request *curvepb.ChunkRequest
	answer  curvepb.ChunkResponse
}

func (c *chunks) newRead(f *file, leader *server, op *backend.Op) *chunkRead {
	from, s := op.Off&^(f.geometry.BlockSize-1), f.session.Load()
	r := &chunkRead{op: op, file: f, fills: f.fills.ended.Load(), leader: leader, owner: s.live() && s.opened == op.Epoch && !c.opts.Shared, index: c.readIndexOf(op.Chunk.Copyset), sent: time.Now()}
	r.request = request(curvepb.OpRead, f, op.Chunk, from, f.geometry.WholeBlocks(op.Off+op.Len-from))
	r.request.AppliedIndex = r.index.forRead(leader, r.owner)
	r.Call = brpc.Call{Method: curvepb.ReadChunk, Request: r.request, Response: &r.answer, Into: op.Data, Skip: int(op.Off - from)}
	return r
}

// outcome returns the error of the operation, given that of the call.
func (r *chunkRead) outcome(err error) error {
	switch status := r.answer.GetStatus(); {
	case err != nil:
		return callError(r.leader, err)
	case status == curvepb.NoChunk:
		clear(r.op.Data)
		r.op.Hole = true
	case status != curvepb.OK:
		return chunkError(r.leader, status)
	case r.Received != int(r.request.GetSize()):
		return fmt.Errorf("%w: %v answers a read of %d bytes with %d", backend.ErrIO, r.leader, r.request.GetSize(), r.Received)
	}
	r.index.note(r.leader, r.request, &r.answer, r.sent)
	return nil
}

// needsCheck reports whether a successful read may still be wrong; see check.
func (r *chunkRead) needsCheck() bool {
	if r.op.Hole {
		return !r.owner
	}
	return r.file.fills.overlapped(r.op.Chunk.ID, r.fills)
}

// check asks the MDS if the segment of a missing chunk is still the same, or repeats a read that has overlapped a fill.
func (c *chunks) check(ctx context.Context, r *chunkRead) error {
	if r.op.Hole {
		return c.checkSegment(ctx, r.file, r.op.Chunk)
	}
	return c.readAfterFill(ctx, r.file, r.leader, r.op)
}

// startRead starts a read whose leader is connected, without a goroutine. It returns false for other operations.
func (c *chunks) startRead(op *backend.Op) bool {
	if op.Kind != backend.OpRead || op.Len == 0 || op.Check() != nil {
		return false
	}
	leader := c.topology.server(op.Server)
	f, err := c.files.get(op.Volume)
	if leader == nil || err != nil || op.Volume != f.id {
		return false
	}
	conn := leader.ready()
	if conn == nil {
		return false
	}
	r := c.newRead(f, leader, op)
	c.onCancel(op, func() { conn.Cancel(&r.Call) })
	conn.Start(&r.Call, func(err error) {
		if err = r.outcome(err); err == nil && r.needsCheck() {
			c.goServe(op, func(ctx context.Context) error { return c.check(ctx, r) })
		} else {
			c.complete(op, err)
		}
	})
	return true
}

// read connects to the leader, and reads.
func (c *chunks) read(ctx context.Context, leader *server, op *backend.Op) error {
	f, err := c.files.get(op.Volume)
	if err != nil {
		return errRemoved
	}
	r := c.newRead(f, leader, op)
	_, err = leader.do(ctx, &r.Call)
	if err = r.outcome(err); err == nil && r.needsCheck() {
		return c.check(ctx, r)
	}
	return err
}
