package curvebs

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/brpc"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
)

var (
	errNoLease = errors.New("the write lease has ended, or is held")
	errRefused = errors.New("the write was refused for its epoch or its sn")
)

// noWait is a cancelled context. It makes beginWrite fail where it would have to wait.
var noWait = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()

// chunkWrite is one call for a write of whole blocks.
type chunkWrite struct {
	brpc.Call
	writeRange
	session *session
	leader  *server
	index   *readIndex
	conn    *brpc.Conn
	epoch   uint64
	sent    time.Time
	request *curvepb.ChunkRequest
	answer  curvepb.ChunkResponse
}

// beginWrite returns a call once the fence admits it, or errNoLease if the write lease does not allow it. The caller
// must make the call, and then call end.
func (c *chunks) beginWrite(ctx context.Context, s *session, leader *server, chunk backend.ChunkRef, off int64, data []byte, seq uint64) (*chunkWrite, error) {
	blocks := writeRange{chunk.ID, off, off + int64(len(data)), seq}
	conn, epoch, err := s.fence.admit(ctx, leader, blocks)
	if err != nil {
		return nil, callError(leader, err)
	}
	sn, valid := s.lease.begin()
	if !valid {
		return nil, errNoLease
	}
	r := request(curvepb.OpWrite, s.file, chunk, off, int64(len(data)))
	r.Sn, r.FileId, r.Epoch = &sn, new(uint64(s.file.id)), s.fence.wire(epoch)
	w := &chunkWrite{writeRange: blocks, session: s, leader: leader, index: c.readIndexOf(chunk.Copyset), conn: conn, epoch: epoch, sent: time.Now(), request: r}
	w.Call = brpc.Call{Method: curvepb.WriteChunk, Request: r, Response: &w.answer, Payload: data}
	return w, nil
}

// end returns the error of the write, given that of the call. After errRefused and mend, the write may be sent again.
func (w *chunkWrite) end(err error) error {
	w.session.lease.end(w.request.GetSn())
	if err != nil {
		if _, answered := errors.AsType[*brpc.RemoteError](err); !answered && !errors.Is(err, brpc.ErrNotSent) {
			w.session.fence.noteUnanswered(w.leader, w.writeRange, w.epoch, w.conn, &w.Call)
		}
		return callError(w.leader, err)
	}
	switch status := w.answer.GetStatus(); status {
	case curvepb.OK:
		w.index.note(w.leader, w.request, &w.answer, w.sent)
		return nil
	case curvepb.Redirected: // a leader that steps down gives this answer for writes that are in its log
		return fmt.Errorf("%w: %v does not lead", backend.ErrOutcomeUnknown, w.leader)
	case curvepb.WrongEpoch, curvepb.OldSN:
		return errRefused
	default:
		return chunkError(w.leader, status)
	}
}

// prepareRetry prepares the retry after errRefused: it fetches the new sn, or has the epoch told to the chunkserver again.
func (w *chunkWrite) prepareRetry(ctx context.Context) error {
	if w.answer.GetStatus() == curvepb.OldSN {
		return w.session.refreshSN(ctx, w.request.GetSn())
	}
	w.session.fence.tellAgain(w.leader, w.epoch) // which is older or newer than the chunkserver's
	return nil
}

// startWrite starts a small write that has nothing to wait for, without a goroutine. It returns false for other operations.
func (c *chunks) startWrite(op *backend.Op) bool {
	if op.Kind != backend.OpWrite || op.Len == 0 || op.Len > brpc.CopyUpTo || op.Check() != nil {
		return false
	}
	leader := c.topology.server(op.Server)
	s, err := c.sessionOf(op.Volume, op.Epoch)
	if leader == nil || err != nil || op.Volume != s.file.id || !s.file.isWholeBlocks(op) || c.mayFill(s.file, op.Chunk) {
		return false
	}
	w, err := c.beginWrite(noWait, s, leader, op.Chunk, op.Off, op.Data, op.Seq)
	if err != nil {
		return false
	}
	c.onCancel(op, func() { w.conn.Cancel(&w.Call) })
	w.conn.Start(&w.Call, func(err error) {
		if err = w.end(err); !errors.Is(err, errRefused) {
			c.complete(op, err)
			return
		}
		c.goServe(op, func(ctx context.Context) error {
			if err := w.prepareRetry(ctx); err != nil {
				return err
			}
			return c.serve(ctx, op)
		})
	})
	return true
}

func (f *file) isWholeBlocks(op *backend.Op) bool { return (op.Off|op.Len)%f.geometry.BlockSize == 0 }

func (c *chunks) write(ctx context.Context, s *session, leader *server, op *backend.Op) error {
	switch {
	case op.Len == 0:
		return nil
	case !s.file.isWholeBlocks(op):
		return fmt.Errorf("%w: a write of %d bytes at %d is not whole blocks of %d", backend.ErrInvalid, op.Len, op.Off, s.file.geometry.BlockSize)
	case c.mayFill(s.file, op.Chunk):
		return c.writeFirst(ctx, s, leader, op)
	}
	return c.send(ctx, s, leader, op.Chunk, op.Off, op.Data, op.Seq)
}

// send writes whole blocks. seq is the same each time that they are sent.
func (c *chunks) send(ctx context.Context, s *session, leader *server, chunk backend.ChunkRef, off int64, data []byte, seq uint64) error {
	for {
		w, err := c.beginWrite(ctx, s, leader, chunk, off, data, seq)
		if err == nil {
			err = w.end(w.conn.Do(ctx, &w.Call))
		}
		switch {
		case errors.Is(err, errNoLease):
			err = s.awaitLease(ctx, c.topology.peers(chunk.Copyset).servers)
		case errors.Is(err, errRefused):
			err = w.prepareRetry(ctx)
		default:
			return err
		}
		if err != nil {
			return err
		}
	}
}
