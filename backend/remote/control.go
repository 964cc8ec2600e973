package remote

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/each"
)

const (
	// askEvery is how often a copyset's servers are asked who leads while no leader is known.
	askEvery = 50 * time.Millisecond
	// chunksPerCall bounds the chunks named in one call.
	chunksPerCall = 4096
	// callsAtOnce bounds the calls for different copysets under way together.
	callsAtOnce = 4
)

// call makes one unary call to a server, waiting for its connection first.
func (c *Chunks) call(ctx context.Context, id backend.ServerID, do func(context.Context, pb.ChunkClient) error) error {
	if c.closed.Load() {
		return errClosed
	}
	s := c.server(id)
	if s == nil {
		return errClosed
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.life, cancel)()
	s.mu.Lock()
	conn, changed := s.conn, s.changed.Wait()
	s.mu.Unlock()
	if conn == nil {
		s.connectSoon()
		select {
		case <-ctx.Done():
			return c.ended(ctx)
		case <-changed:
		}
		s.mu.Lock()
		conn = s.conn
		s.mu.Unlock()
		if conn == nil {
			return fmt.Errorf("%w: %v", backend.ErrUnreachable, id)
		}
	}
	err := pb.FromStatus(id.String(), do(ctx, pb.NewChunkClient(conn)))
	if err != nil && c.closed.Load() {
		return errClosed
	}
	if errors.Is(err, context.Canceled) && ctx.Err() == nil { // the link has closed conn
		return fmt.Errorf("%w: %v: %w", backend.ErrUnreachable, id, errBroken)
	}
	return err
}

func (c *Chunks) ended(ctx context.Context) error {
	if c.closed.Load() {
		return errClosed
	}
	return ctx.Err()
}

// onLeader makes a call that only the copyset's leader serves. It searches for the leader and retries until ctx ends,
// so the call may be made more than once.
func (c *Chunks) onLeader(ctx context.Context, copyset backend.CopysetID, do func(context.Context, pb.ChunkClient) error) error {
	var last error // why the last attempt failed
	var suspect route
	var slow route // the leader of the last attempt, if that failed and the server is slow
	defer func() { c.claimAtDeadline(ctx, copyset, slow) }()
	for nextClaim := time.Now().Add(c.times().Claim); ; {
		known, changed := c.routes.leader(copyset)
		if known.leader == 0 || known == suspect {
			if err := c.askAll(ctx, copyset, changed); err != nil {
				return searchEnded(copyset, err, last)
			}
			known, _ = c.routes.leader(copyset)
			if known.leader == 0 {
				continue
			}
		}
		attempt, cancel := context.WithTimeout(ctx, c.times().Call)
		began := time.Now()
		err := c.call(attempt, known.leader, do)
		cancel()
		slow = (route{})
		if c.claims.isSlow(known.leader, time.Since(began), c.times().Claim/2) && err != nil {
			slow = known
		}
		var hint *backend.NotLeaderError
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return searchEnded(copyset, ctx.Err(), err)
		case errors.As(err, &hint) && hint.Leader != 0:
			c.routes.update(known.leader, []pb.Route{{Copyset: copyset, Leader: hint.Leader, Term: hint.Term}})
		case !retryable(err):
			return err
		}
		last, suspect = err, known
		if now := time.Now(); !errors.Is(err, backend.ErrNotLeader) && now.After(nextClaim) {
			c.claimFrom(known.leader, copyset)
			nextClaim = now.Add(c.times().Claiming)
		}
	}
}

func searchEnded(copyset backend.CopysetID, err, last error) error {
	if last == nil {
		return fmt.Errorf("looking for the leader of %v: %w", copyset, err)
	}
	return fmt.Errorf("looking for the leader of %v: %w; last: %w", copyset, err, last)
}

// retryable says whether another server, or a later attempt, may succeed.
func retryable(err error) bool {
	for _, p := range []error{
		backend.ErrNotLeader, backend.ErrNoCopyset, backend.ErrOverload, backend.ErrUnreachable,
		backend.ErrOutcomeUnknown, context.DeadlineExceeded, context.Canceled,
	} {
		if errors.Is(err, p) {
			return !errors.Is(err, backend.ErrClosed)
		}
	}
	return false
}

// askAll asks all servers of a copyset who leads it, and waits a little for the answers.
func (c *Chunks) askAll(ctx context.Context, copyset backend.CopysetID, changed <-chan struct{}) error {
	if c.closed.Load() {
		return errClosed
	}
	group, err := c.where.Copyset(ctx, copyset)
	if err != nil {
		return err
	}
	for _, id := range group.Peers {
		c.Ask(id, copyset)
	}
	select {
	case <-ctx.Done():
		return c.ended(ctx)
	case <-c.life.Done():
		return errClosed
	case <-changed:
	case <-time.After(askEvery):
	}
	return nil
}

func refMessage(ref backend.ChunkRef) *pb.ChunkRef {
	return &pb.ChunkRef{Id: uint64(ref.ID), Copyset: uint32(ref.Copyset), Size: ref.Size}
}

// Extents implements backend.Chunks.
func (c *Chunks) Extents(ctx context.Context, vol backend.VolumeID, ref backend.ChunkRef, off, length int64, dst []backend.Extent) ([]backend.Extent, error) {
	return c.extents(ctx, ref, &pb.GetExtentsRequest{Volume: uint64(vol), Offset: off, Length: length}, dst)
}

// Changes implements backend.Layers.
func (c *Chunks) Changes(ctx context.Context, view backend.VolumeID, since uint32, ref backend.ChunkRef) ([]backend.Extent, error) {
	return c.extents(ctx, ref, changesRequest(view, since, ref), nil)
}

func changesRequest(view backend.VolumeID, since uint32, ref backend.ChunkRef) *pb.GetExtentsRequest {
	volume, upTo := view.Split()
	return &pb.GetExtentsRequest{Volume: uint64(volume.At(since)), UpTo: upTo, Length: ref.Size, Changes: true}
}

func (c *Chunks) extents(ctx context.Context, ref backend.ChunkRef, req *pb.GetExtentsRequest, dst []backend.Extent) ([]backend.Extent, error) {
	reply, err := c.askExtents(ctx, ref, req)
	if err != nil {
		return dst, err
	}
	return appendExtents(dst, reply, req.Length)
}

func (c *Chunks) askExtents(ctx context.Context, ref backend.ChunkRef, req *pb.GetExtentsRequest) (*pb.GetExtentsReply, error) {
	req.Chunk = refMessage(ref)
	if err := ref.CheckRange(req.Offset, req.Length); err != nil {
		return nil, err
	}
	reply, err := askLeader(ctx, c, ref.Copyset, pb.ChunkClient.GetExtents, req)
	if err == nil && req.Changes && !reply.GetKnowsUpTo() {
		return nil, fmt.Errorf("%w: the leader of %v cannot compare snapshots: upgrade the chunkservers", backend.ErrNotSupported, ref.Copyset)
	}
	return reply, err
}

// appendExtents appends the extents of a reply to dst. It fails unless they cover exactly length bytes.
func appendExtents(dst []backend.Extent, reply *pb.GetExtentsReply, length int64) ([]backend.Extent, error) {
	hole, left := reply.GetFirstHole(), length
	out := dst
	for _, n := range reply.GetLengths() {
		if n <= 0 || n > left {
			return dst, fmt.Errorf("%w: answered with a run of %d bytes where %d are left", backend.ErrIO, n, left)
		}
		out = backend.AppendExtent(out, n, hole)
		left -= n
		hole = !hole
	}
	if left != 0 {
		return dst, fmt.Errorf("%w: answered with runs that leave %d bytes of %d out", backend.ErrIO, left, length)
	}
	return out, nil
}

// byCopyset calls do for the chunks of each copyset, a bounded number at a time.
func (c *Chunks) byCopyset(ctx context.Context, chunks []backend.ChunkRef, do func(context.Context, backend.CopysetID, []*pb.ChunkRef) error) error {
	if c.closed.Load() {
		return errClosed
	}
	groups := make(map[backend.CopysetID][]*pb.ChunkRef)
	for _, ref := range chunks {
		groups[ref.Copyset] = append(groups[ref.Copyset], refMessage(ref))
	}
	work, ctx := errgroup.WithContext(ctx)
	work.SetLimit(callsAtOnce)
	for copyset, refs := range groups {
		work.Go(func() error {
			for page := range slices.Chunk(refs, chunksPerCall) {
				if err := do(ctx, copyset, page); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return work.Wait()
}

// Usage implements backend.Chunks. It returns the space that the chunks take on their leaders' disks.
func (c *Chunks) Usage(ctx context.Context, chunks []backend.ChunkRef) (int64, error) {
	var total atomic.Int64
	err := c.byCopyset(ctx, chunks, func(ctx context.Context, copyset backend.CopysetID, refs []*pb.ChunkRef) error {
		reply, err := askLeader(ctx, c, copyset, pb.ChunkClient.GetUsage, &pb.GetUsageRequest{Copyset: uint32(copyset), Chunks: refs})
		total.Add(reply.GetBytes())
		return err
	})
	return total.Load(), err
}

// Delete implements backend.Chunks. If the chunkservers want a grant, it gets one from the MDS.
func (c *Chunks) Delete(ctx context.Context, vol backend.VolumeID, chunks []backend.ChunkRef) error {
	err := c.delete(ctx, vol, 0, nil, chunks)
	meta, ok := c.where.(*Meta)
	if !ok || !errors.Is(err, backend.ErrDenied) {
		return err
	}
	reply, err := ask(ctx, meta, pb.MetaClient.PurgeVolume, &pb.PurgeVolumeRequest{Volume: uint64(vol)})
	if errors.Is(err, backend.ErrNotFound) {
		return nil // the MDS has purged it meanwhile
	} else if err != nil {
		return err
	}
	return c.delete(ctx, vol, 0, reply.GetGrant(), chunks)
}

// DeleteBefore deletes chunks that no longer belong to a volume. It also fences the volume's opens before that epoch,
// or all of them if epoch is 0.
func (c *Chunks) DeleteBefore(ctx context.Context, vol backend.VolumeID, epoch backend.Epoch, chunks []backend.ChunkRef) error {
	return c.delete(ctx, vol, epoch, nil, chunks)
}

func (c *Chunks) delete(ctx context.Context, vol backend.VolumeID, epoch backend.Epoch, grant []byte, chunks []backend.ChunkRef) error {
	return c.byCopyset(ctx, chunks, func(ctx context.Context, copyset backend.CopysetID, refs []*pb.ChunkRef) error {
		_, err := askLeader(ctx, c, copyset, pb.ChunkClient.DeleteChunks, &pb.DeleteChunksRequest{Copyset: uint32(copyset), Volume: uint64(vol), Epoch: uint64(epoch), Chunks: refs, Grant: grant})
		return err
	})
}

// List lists the chunks that a copyset has with ids above after and up to upTo.
func (c *Chunks) List(ctx context.Context, copyset backend.CopysetID, after, upTo backend.ChunkID) (chunks []backend.OwnedChunk, err error) {
	for more := true; more; {
		reply, err := askLeader(ctx, c, copyset, pb.ChunkClient.ListChunks, &pb.ListChunksRequest{Copyset: uint32(copyset), After: uint64(after), UpTo: uint64(upTo)})
		if err != nil {
			return nil, err
		}
		if len(reply.GetVolumes()) != len(reply.GetChunks()) {
			return nil, fmt.Errorf("%w: answered with %d chunks of %d volumes", backend.ErrIO, len(reply.GetChunks()), len(reply.GetVolumes()))
		}
		for i, one := range reply.GetChunks() {
			after = backend.ChunkID(one.GetId())
			ref := backend.ChunkRef{ID: after, Copyset: copyset, Size: one.GetSize()}
			chunks = append(chunks, backend.OwnedChunk{ChunkRef: ref, Volume: backend.VolumeID(reply.GetVolumes()[i])})
		}
		more = reply.GetMore() && len(reply.GetChunks()) > 0
	}
	return chunks, nil
}

// FindDeleted returns which of the given volumes and snapshots a copyset has deleted.
func (c *Chunks) FindDeleted(ctx context.Context, copyset backend.CopysetID, ids []backend.VolumeID) (deleted []backend.VolumeID, err error) {
	for page := range slices.Chunk(ids, chunksPerCall) {
		req := &pb.FindDeletedRequest{Copyset: uint32(copyset), Volumes: each.ID[uint64](page)}
		reply, err := askLeader(ctx, c, copyset, pb.ChunkClient.FindDeleted, req)
		deleted = append(deleted, each.ID[backend.VolumeID](reply.GetVolumes())...)
		if err != nil {
			return nil, err
		}
	}
	return deleted, nil
}

// TransferLeader makes a server the leader of a copyset, 0 for the most up-to-date one, and returns
// when it leads.
func (c *Chunks) TransferLeader(ctx context.Context, copyset backend.CopysetID, to backend.ServerID) error {
	_, err := askLeader(ctx, c, copyset, pb.ChunkClient.TransferLeader, &pb.TransferLeaderRequest{Copyset: uint32(copyset), To: uint32(to)})
	return err
}

// ServerStatus returns what a chunkserver reports about itself.
func (c *Chunks) ServerStatus(ctx context.Context, id backend.ServerID) (*pb.ServerStatus, error) {
	return askServer(ctx, c, id, pb.ChunkClient.GetServerStatus, &pb.GetServerStatusRequest{})
}

// Snapshot makes a chunkserver take a raft snapshot of its replica of a copyset.
func (c *Chunks) Snapshot(ctx context.Context, id backend.ServerID, copyset backend.CopysetID) error {
	_, err := askServer(ctx, c, id, pb.ChunkClient.SnapshotCopyset, &pb.SnapshotCopysetRequest{Copyset: uint32(copyset)})
	return err
}

// Scrub makes a chunkserver verify its replica of a copyset.
func (c *Chunks) Scrub(ctx context.Context, id backend.ServerID, copyset backend.CopysetID) (*pb.ScrubCopysetReply, error) {
	return askServer(ctx, c, id, pb.ChunkClient.ScrubCopyset, &pb.ScrubCopysetRequest{Copyset: uint32(copyset)})
}

type chunkCall[Req, Resp any] func(pb.ChunkClient, context.Context, Req, ...grpc.CallOption) (Resp, error)

// askServer makes one call to a chunkserver.
func askServer[Req, Resp any](ctx context.Context, c *Chunks, id backend.ServerID, method chunkCall[Req, Resp], req Req) (resp Resp, err error) {
	err = c.call(ctx, id, func(ctx context.Context, client pb.ChunkClient) (err error) {
		resp, err = method(client, ctx, req)
		return err
	})
	return resp, err
}

// askLeader makes a call to the leader of a copyset, with the retries of onLeader.
func askLeader[Req, Resp any](ctx context.Context, c *Chunks, copyset backend.CopysetID, method chunkCall[Req, Resp], req Req) (resp Resp, err error) {
	err = c.onLeader(ctx, copyset, func(ctx context.Context, client pb.ChunkClient) (err error) {
		resp, err = method(client, ctx, req)
		return err
	})
	return resp, err
}
