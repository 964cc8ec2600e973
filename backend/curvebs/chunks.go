package curvebs

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/brpc"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
)

// chunks is the backend.Replicas of a cluster. Each operation has a goroutine, except for the usual read (read.go)
// and the usual small write (write.go).
type chunks struct {
	*Cluster
	leaders
	readIndexes sync.Map // a *readIndex for each backend.CopysetID
	// filling limits the fills in flight to fillsAtOnce.
	filling *semaphore.Weighted

	inFlightMu sync.Mutex             // guards inFlight
	inFlight   map[*backend.Op]func() // the function that cancels each operation; nil once it was called
}

var (
	_ backend.Replicas = (*chunks)(nil)
	_ backend.Limited  = (*chunks)(nil)
)

// Lacks implements backend.Limited.
func (c *chunks) Lacks() backend.Lacks {
	return backend.Lacks{WholeBlocks: true, NoTrim: true, OtherWriters: true, WritesNeedMDS: true, MDSFailover: MDSFailover,
		AppliesRepeats: true, NoEpochs: c.opts.Unfenced || c.opts.Shared, DirtyHoles: !c.release.ClearsChunks, NoRecovery: !c.release.Has(curvepb.Recovery)}
}

// Try implements backend.Chunks.
func (c *chunks) Try(*backend.Op) bool { return false }

// Submit implements backend.Chunks.
func (c *chunks) Submit(op *backend.Op) {
	op.Hole = false
	if !c.startRead(op) && !c.startWrite(op) {
		c.goServe(op, func(ctx context.Context) error { return c.serve(ctx, op) })
	}
}

// goServe completes an operation on a goroutine of its own.
func (c *chunks) goServe(op *backend.Op, serve func(context.Context) error) {
	ctx, cancel := context.WithCancel(context.Background()) // closing the client breaks the connections
	c.onCancel(op, cancel)
	if !c.life.start(func() { c.complete(op, serve(ctx)) }) {
		c.complete(op, backend.ErrClosed)
	}
}

// onCancel registers the function that cancels the next step of an operation. If the operation was already cancelled
// during its previous step, onCancel calls the function at once.
func (c *chunks) onCancel(op *backend.Op, cancel func()) {
	c.inFlightMu.Lock()
	defer c.inFlightMu.Unlock()
	if before, begun := c.inFlight[op]; begun && before == nil {
		cancel()
	}
	c.inFlight[op] = cancel
}

func (c *chunks) complete(op *backend.Op, err error) {
	c.inFlightMu.Lock()
	delete(c.inFlight, op)
	c.inFlightMu.Unlock()
	op.Err = err
	op.Done.OpDone(op)
}

// Cancel implements backend.Replicas.
func (c *chunks) Cancel(op *backend.Op) {
	c.inFlightMu.Lock()
	cancel := c.inFlight[op]
	if cancel != nil {
		c.inFlight[op] = nil
	}
	c.inFlightMu.Unlock()
	if cancel != nil {
		cancel()
	}
}

func (c *chunks) serve(ctx context.Context, op *backend.Op) error {
	if err := op.Check(); err != nil {
		return err
	}
	leader := c.topology.server(op.Server)
	if leader == nil {
		return fmt.Errorf("%w: the MDS has not named %v", backend.ErrNoCopyset, op.Server)
	}
	if _, sn := op.Volume.Split(); sn != 0 {
		return c.serveSnapshot(ctx, leader, op)
	}
	if op.Kind == backend.OpRead && op.Len > 0 {
		return c.read(ctx, leader, op)
	}
	s, err := c.sessionOf(op.Volume, op.Epoch)
	switch {
	case err != nil:
		return err
	case op.Kind == backend.OpWrite:
		return c.write(ctx, s, leader, op)
	case op.Kind == backend.OpRead: // an empty read asks whether the open still owns the volume
		return s.fence.prove(ctx, c.topology.peers(op.Chunk.Copyset).servers)
	case op.Kind == backend.OpFlush:
		return c.claim(ctx, s, leader, op.Chunk)
	}
	return fmt.Errorf("%w: CurveBS has no %v", backend.ErrNotSupported, op.Kind)
}

// request returns the message for a range of a chunk. If f is a lazy clone, the message names its source. f may be nil.
func request(op int32, f *file, chunk backend.ChunkRef, off, size int64) *curvepb.ChunkRequest {
	r := &curvepb.ChunkRequest{Op: &op, Pool: poolOf(chunk.Copyset), Copyset: numberOf(chunk.Copyset),
		Chunk: new(curveChunk(chunk.ID)), Offset: new(uint32(off)), Size: new(uint32(size))}
	if source := f.sourceOf(chunk); source != nil {
		r.CloneSource, r.CloneOffset = &source.path, new(uint64(chunkPosition(chunk.ID)*chunk.Size))
	}
	return r
}

// sourceOf returns the source that may have data for a chunk, or nil. f may be nil.
func (f *file) sourceOf(chunk backend.ChunkRef) *cloneSource {
	if f == nil {
		return nil
	}
	if source := f.source.Load(); source.has(f.segmentOf(chunk)) {
		return source
	}
	return nil
}

func (f *file) segmentOf(chunk backend.ChunkRef) backend.SegmentIndex {
	return backend.SegmentIndex(chunkPosition(chunk.ID) * chunk.Size / f.geometry.SegmentSize)
}

// claim returns once no earlier open can change a copyset. Confirming the epoch is not enough: a chunkserver checks it
// when a write arrives, so a write that has passed the check may still be in the raft log.
func (c *chunks) claim(ctx context.Context, s *session, leader *server, chunk backend.ChunkRef) error {
	if _, _, err := s.fence.admit(ctx, leader, writeRange{}); err != nil {
		return callError(leader, err)
	}
	if err := s.fence.prove(ctx, c.topology.peers(chunk.Copyset).servers); err != nil {
		return err
	}
	return c.barrier(ctx, leader, chunk)
}

// barrier returns once a server has proved that it leads, and has applied the logged writes to a chunk. It reads a
// snapshot that does not exist, because a snapshot read always goes through the raft log and then to the thread that
// writes the chunk.
func (c *chunks) barrier(ctx context.Context, leader *server, chunk backend.ChunkRef) error {
	r := request(curvepb.OpReadSnapshot, nil, chunk, 0, defaultBlockSize)
	r.Sn = new(uint64(0)) // no snapshot has it
	_, err := c.probe(ctx, leader, chunk.Copyset, curvepb.ReadSnapshot, r)
	return err
}

// snsAt returns the sn of a chunk and that of its snapshot copy, or nothing if the chunk is missing. The answer may be
// stale, because a deposed leader that does not know it yet answers too.
func snsAt(ctx context.Context, leader *server, chunk backend.ChunkRef) ([]uint64, error) {
	var answer curvepb.ChunkInfoResponse
	r := &curvepb.ChunkInfoRequest{Pool: poolOf(chunk.Copyset), Copyset: numberOf(chunk.Copyset), Chunk: new(curveChunk(chunk.ID))}
	if _, err := leader.do(ctx, &brpc.Call{Method: curvepb.GetChunkInfo, Request: r, Response: &answer}); err != nil {
		return nil, callError(leader, err)
	}
	if answer.GetStatus() != curvepb.OK {
		return nil, chunkError(leader, answer.GetStatus())
	}
	return answer.Sns, nil
}

// confirmedSNs is snsAt after a barrier, so the result reflects all writes that were acknowledged or are in the log.
func (c *chunks) confirmedSNs(ctx context.Context, leader *server, chunk backend.ChunkRef) ([]uint64, error) {
	if err := c.barrier(ctx, leader, chunk); err != nil {
		return nil, err
	}
	return snsAt(ctx, leader, chunk)
}

// probe makes a read, discards the data, and reports whether the chunk exists.
func (c *chunks) probe(ctx context.Context, leader *server, copyset backend.CopysetID, method brpc.Method, r *curvepb.ChunkRequest) (bool, error) {
	var answer curvepb.ChunkResponse
	sent := time.Now()
	switch _, err := leader.do(ctx, &brpc.Call{Method: method, Request: r, Response: &answer}); {
	case err != nil:
		return false, callError(leader, err)
	case answer.GetStatus() != curvepb.NoChunk && answer.GetStatus() != curvepb.OK:
		return false, chunkError(leader, answer.GetStatus())
	}
	c.readIndexOf(copyset).note(leader, r, &answer, sent)
	return answer.GetStatus() == curvepb.OK, nil
}

// exists says whether a chunk exists. It reads a block, as GetChunkInfo would also be answered by a leader
// that has been deposed and does not know it.
func (c *chunks) exists(ctx context.Context, chunk backend.ChunkRef) (exists bool, err error) {
	err = c.atLeader(ctx, chunk.Copyset, func(ctx context.Context, s *server) (err error) {
		r := request(curvepb.OpRead, nil, chunk, 0, defaultBlockSize)
		r.AppliedIndex = c.readIndexOf(chunk.Copyset).forRead(s, false)
		exists, err = c.probe(ctx, s, chunk.Copyset, curvepb.ReadChunk, r)
		return err
	})
	return exists, err
}

// Extents implements backend.Chunks. A chunk is a hole as a whole, or not at all.
func (c *chunks) Extents(ctx context.Context, id backend.VolumeID, chunk backend.ChunkRef, off, length int64, dst []backend.Extent) ([]backend.Extent, error) {
	if err := chunk.CheckRange(off, length); err != nil {
		return dst, err
	}
	f, err := c.files.get(id)
	if err != nil {
		return dst, errRemoved
	}
	if id != f.id {
		sn, err := c.snIn(ctx, f, id, chunk)
		return backend.AppendExtent(dst, length, sn == 0), err
	}
	if f.sourceOf(chunk) != nil {
		return backend.AppendExtent(dst, length, false), nil
	}
	exists, err := c.exists(ctx, chunk)
	if err == nil && !exists {
		err = c.checkSegment(ctx, f, chunk)
	}
	if err != nil {
		return dst, err
	}
	return backend.AppendExtent(dst, length, !exists), nil
}

// electionTime is longer than an election in CurveBS takes.
const electionTime = 5 * time.Second

// throughElection repeats a call for as long as its copyset may be electing a leader.
func throughElection(ctx context.Context, call func() error) error {
	for began := time.Now(); ; {
		err := call()
		if !errors.Is(err, backend.ErrUnreachable) || time.Since(began) > electionTime || sleep(ctx, mdsPause) != nil {
			return err
		}
	}
}

// Usage implements backend.Chunks. CurveBS gives every chunk its whole size, on each replica; one is counted.
func (c *chunks) Usage(ctx context.Context, refs []backend.ChunkRef) (int64, error) {
	var total atomic.Int64
	calls, ctx := errgroup.WithContext(ctx)
	calls.SetLimit(callsAtOnce)
	for _, chunk := range refs {
		calls.Go(func() error {
			return throughElection(ctx, func() error {
				exists, err := c.exists(ctx, chunk)
				if exists {
					total.Add(chunk.Size)
				}
				return err
			})
		})
	}
	err := calls.Wait()
	return total.Load(), err
}

// Delete implements backend.Chunks.
func (c *chunks) Delete(context.Context, backend.VolumeID, []backend.ChunkRef) error {
	return fmt.Errorf("%w: in CurveBS the MDS deletes chunks, when a volume is purged", backend.ErrNotSupported)
}
