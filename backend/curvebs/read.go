package curvebs

import (
	"context"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/internal/brpc"
	"github.com/opencurve/curve-nbd/backend/internal/curvepb"
)

// chunkRead is the call for a read. It asks for whole blocks, and keeps the bytes that op asks for.
type chunkRead struct {
	brpc.Call
	op     *backend.Op
	file   *file
	leader *server
	size   int64
	answer curvepb.StatusResponse
}

func newChunkRead(f *file, leader *server, op *backend.Op) *chunkRead {
	from := op.Off &^ (f.geometry.BlockSize - 1)
	r := &chunkRead{op: op, file: f, leader: leader, size: f.geometry.WholeBlocks(op.Off + op.Len - from)}
	r.Call = brpc.Call{Method: curvepb.ReadChunk, Request: request(curvepb.OpRead, f, op.Chunk, from, r.size), Response: &r.answer,
		Into: op.Data, Skip: int(op.Off - from)}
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
	case r.Received != int(r.size):
		return fmt.Errorf("%w: %v answers a read of %d bytes with %d", backend.ErrIO, r.leader, r.size, r.Received)
	}
	return nil
}

// needsCheck says whether a reader has found no chunk, and must ask the MDS if its segment is still the same.
func (r *chunkRead) needsCheck() bool {
	s := r.file.session.Load()
	return r.op.Hole && (!s.live() || s.opened != r.op.Epoch)
}

// startRead starts a read whose leader is connected, without a goroutine. It returns false for other operations.
func (c *chunks) startRead(op *backend.Op) bool {
	if op.Kind != backend.OpRead || op.Len == 0 || op.Check() != nil {
		return false
	}
	leader := c.topology.server(op.Server)
	f, err := c.files.get(op.Volume)
	if leader == nil || err != nil {
		return false
	}
	conn := leader.ready()
	if conn == nil {
		return false
	}
	r := newChunkRead(f, leader, op)
	c.onCancel(op, func() { conn.Cancel(&r.Call) })
	conn.Start(&r.Call, func(err error) {
		if err = r.outcome(err); err == nil && r.needsCheck() {
			c.goServe(op, func(ctx context.Context) error { return c.checkSegment(ctx, f, op.Chunk) })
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
	r := newChunkRead(f, leader, op)
	_, err = leader.do(ctx, &r.Call)
	if err = r.outcome(err); err == nil && r.needsCheck() {
		return c.checkSegment(ctx, f, op.Chunk)
	}
	return err
}
