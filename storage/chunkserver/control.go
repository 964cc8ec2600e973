package chunkserver

import (
	"context"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/storage/copyset"
)

const (
	// maxChunksPerCall bounds the chunks named in one request.
	maxChunksPerCall = 1 << 16
	// exportBlocks is how many blocks one message of an export has.
	exportBlocks = 32
)

// control serves the calls of chunk.proto. withStatus converts the errors of the unary ones.
type control struct {
	pb.UnimplementedChunkServer
	replicas *replicaSet
	verify   pb.VerifyFunc
	version  *clusterVersion
	claims   *claimGuard
	// status describes the server.
	status func(brief bool) *pb.ServerStatus
	// isDamaged says whether the server has lost its replica of a copyset.
	isDamaged func(backend.CopysetID) bool
	// mayClaim returns an error if this server should not ask for a leadership.
	mayClaim func(to backend.ServerID) error
	// pace waits until so many bytes of a copyset may be copied.
	pace func(ctx context.Context, id backend.CopysetID, bytes int) error
	// scrub verifies a replica, and compares it with the others if it leads.
	scrub func(ctx context.Context, r replica, pace func(bytes int64) error) (copyset.ScrubResult, error)
}

// withStatus is a grpc.UnaryServerInterceptor that turns the error of a handler into a status.
func withStatus(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	reply, err := handler(ctx, req)
	if _, isStatus := err.(interface{ GRPCStatus() *status.Status }); err == nil || isStatus {
		return reply, err
	}
	return nil, pb.ToStatus(stopping(err))
}

func refOf(m *pb.ChunkRef) backend.ChunkRef {
	return backend.ChunkRef{ID: backend.ChunkID(m.GetId()), Copyset: backend.CopysetID(m.GetCopyset()), Size: m.GetSize()}
}

// refsOf decodes chunks, and checks that all belong to the copyset.
func refsOf(messages []*pb.ChunkRef, id backend.CopysetID) ([]backend.ChunkRef, error) {
	if len(messages) > maxChunksPerCall {
		return nil, fmt.Errorf("%w: %d chunks in one request, at most %d", backend.ErrInvalid, len(messages), maxChunksPerCall)
	}
	refs := make([]backend.ChunkRef, len(messages))
	for i, m := range messages {
		refs[i] = refOf(m)
		if refs[i].Copyset != id {
			return nil, fmt.Errorf("%w: %v is of %v, the request for %v", backend.ErrInvalid, refs[i].ID, refs[i].Copyset, id)
		}
	}
	return refs, nil
}

// GetUsage implements pb.ChunkServer.
func (c *control) GetUsage(ctx context.Context, req *pb.GetUsageRequest) (*pb.GetUsageReply, error) {
	id := backend.CopysetID(req.GetCopyset())
	refs, err := refsOf(req.GetChunks(), id)
	if err != nil {
		return nil, err
	}
	r, err := c.replicas.find(id)
	if err != nil {
		return nil, err
	}
	n, err := r.Usage(ctx, refs)
	return &pb.GetUsageReply{Bytes: n}, err
}

// DeleteChunks implements pb.ChunkServer.
func (c *control) DeleteChunks(ctx context.Context, req *pb.DeleteChunksRequest) (*pb.DeleteChunksReply, error) {
	if err := c.checkDelete(ctx, req); err != nil {
		return nil, err
	}
	id := backend.CopysetID(req.GetCopyset())
	refs, err := refsOf(req.GetChunks(), id)
	if err != nil {
		return nil, err
	}
	r, err := c.replicas.find(id)
	if err != nil {
		return nil, err
	}
	for more := true; more && err == nil; more = len(refs) > 0 {
		n := deletionStep(ctx, r, refs)
		if epoch := backend.Epoch(req.GetEpoch()); epoch != 0 {
			err = r.DeleteBefore(ctx, backend.VolumeID(req.GetVolume()), epoch, refs[:n])
		} else {
			err = r.Delete(ctx, backend.VolumeID(req.GetVolume()), refs[:n])
		}
		refs = refs[n:]
	}
	return &pb.DeleteChunksReply{}, err
}

// deletionBytes is about how much data one raft entry deletes. The writes of a copyset wait for that.
const deletionBytes = 256 << 20

// deletionStep returns how many of the chunks the next raft entry deletes.
func deletionStep(ctx context.Context, r replica, chunks []backend.ChunkRef) (n int) {
	for total := int64(0); n < len(chunks) && total < deletionBytes; n++ {
		if used, _ := r.Usage(ctx, chunks[n:n+1]); used > 0 { // on an error, the deletion itself reports it
			total += max(used, deletionBytes/64)
		}
	}
	return n
}

// ListChunks implements pb.ChunkServer.
func (c *control) ListChunks(ctx context.Context, req *pb.ListChunksRequest) (*pb.ListChunksReply, error) {
	r, err := confirmedLeaders{}.confirm(ctx, c, backend.CopysetID(req.GetCopyset()))
	if err != nil {
		return nil, err
	}
	chunks, more, err := r.List(backend.ChunkID(req.GetAfter()), backend.ChunkID(req.GetUpTo()), maxChunksPerCall)
	reply := &pb.ListChunksReply{More: more}
	for _, one := range chunks {
		reply.Chunks = append(reply.Chunks, &pb.ChunkRef{Id: uint64(one.ID), Copyset: uint32(one.Copyset), Size: one.Size})
		reply.Volumes = append(reply.Volumes, uint64(one.Volume))
	}
	return reply, err
}

// FindDeleted implements pb.ChunkServer.
func (c *control) FindDeleted(ctx context.Context, req *pb.FindDeletedRequest) (*pb.FindDeletedReply, error) {
	r, err := c.replicas.find(backend.CopysetID(req.GetCopyset()))
	if err != nil {
		return nil, err
	}
	deleted, err := r.FindDeleted(ctx, each.ID[backend.VolumeID](req.GetVolumes()))
	return &pb.FindDeletedReply{Volumes: each.ID[uint64](deleted)}, err
}

// TransferLeader implements pb.ChunkServer.
func (c *control) TransferLeader(ctx context.Context, req *pb.TransferLeaderRequest) (*pb.TransferLeaderReply, error) {
	r, err := c.replicas.find(backend.CopysetID(req.GetCopyset()))
	if err != nil {
		return nil, err
	}
	if err := c.mayClaim(backend.ServerID(req.GetTo())); err != nil && r.Status().Leader != backend.ServerID(req.GetTo()) {
		return nil, err
	}
	return &pb.TransferLeaderReply{}, r.TransferLeadership(ctx, backend.ServerID(req.GetTo()))
}

// GetServerStatus implements pb.ChunkServer.
func (c *control) GetServerStatus(_ context.Context, req *pb.GetServerStatusRequest) (*pb.ServerStatus, error) {
	return c.status(req.GetBrief()), nil
}

// SnapshotCopyset implements pb.ChunkServer.
func (c *control) SnapshotCopyset(_ context.Context, req *pb.SnapshotCopysetRequest) (*pb.SnapshotCopysetReply, error) {
	r, err := c.replicas.find(backend.CopysetID(req.GetCopyset()))
	if err != nil {
		return nil, err
	}
	return &pb.SnapshotCopysetReply{}, r.Snapshot()
}

// ScrubCopyset implements pb.ChunkServer.
func (c *control) ScrubCopyset(ctx context.Context, req *pb.ScrubCopysetRequest) (*pb.ScrubCopysetReply, error) {
	r, err := c.replicas.find(backend.CopysetID(req.GetCopyset()))
	if err != nil {
		return nil, err
	}
	result, err := c.scrub(ctx, r, nil)
	return &pb.ScrubCopysetReply{Chunks: int64(result.Chunks), Damaged: int64(result.Damaged), Repaired: int64(result.Repaired)}, err
}

// GetHistory implements pb.ChunkServer.
func (c *control) GetHistory(ctx context.Context, req *pb.GetHistoryRequest) (*pb.GetHistoryReply, error) {
	id := backend.CopysetID(req.GetCopyset())
	r, err := c.replicas.find(id)
	if err != nil && !req.GetLeading() && c.isDamaged(id) {
		return nil, fmt.Errorf("%w: the replica of %v is damaged", backend.ErrChecksum, id)
	}
	if err != nil {
		return nil, err
	}
	var h copyset.History
	if req.GetLeading() {
		h, err = r.LeaderHistory(ctx)
	} else {
		h, err = r.History()
	}
	reply := &pb.GetHistoryReply{Last: h.Last, Snapshot: h.Snapshot}
	for _, e := range h.Terms {
		reply.Terms = append(reply.Terms, &pb.LogEntry{Index: e.Index, Term: e.Term})
	}
	return reply, err
}

// GetDigest implements pb.ChunkServer.
func (c *control) GetDigest(ctx context.Context, req *pb.GetDigestRequest) (*pb.Digest, error) {
	r, err := c.replicas.find(backend.CopysetID(req.GetCopyset()))
	if err != nil {
		return nil, err
	}
	sums, err := r.Digest(ctx, req.GetTag(), req.GetMinApplied())
	return &pb.Digest{Sums: sums}, err
}

// MendChunk implements pb.ChunkServer.
func (c *control) MendChunk(ctx context.Context, req *pb.MendChunkRequest) (*pb.MendChunkReply, error) {
	m := copyset.MendRequest{Chunk: refOf(req.GetChunk()), Volume: backend.VolumeID(req.GetVolume())}
	r, err := c.replicas.find(m.Chunk.Copyset)
	if err != nil {
		return nil, err
	}
	m.Blocks, m.From = each.ID[int](req.GetBlocks()), each.ID[backend.ServerID](req.GetFrom())
	return &pb.MendChunkReply{}, r.Mend(ctx, m)
}

// ExportChunk implements pb.ChunkServer.
func (c *control) ExportChunk(m *pb.ExportChunkRequest, stream pb.Chunk_ExportChunkServer) error {
	req, err := exportRequest(m)
	if err != nil {
		return pb.ToStatus(err)
	}
	r, err := c.replicas.find(req.Chunk.Copyset)
	if err != nil {
		return pb.ToStatus(err)
	}
	out := exportSender{stream: stream, pace: func(int) error { return nil }}
	if req.Count == 0 && req.Only == nil { // a whole chunk is copied; single blocks are for reads that wait for them
		out.pace = func(bytes int) error { return c.pace(stream.Context(), req.Chunk.Copyset, bytes) }
	}
	info, err := r.Export(stream.Context(), req, out.add)
	if err == nil {
		err = out.flush()
	}
	if err != nil {
		return pb.ToStatus(stopping(err))
	}
	done := &pb.ExportChunkReply_Done{Exists: info.Exists, Applied: info.Applied, Unverified: each.ID[uint32](info.Unverified)}
	return stream.Send(&pb.ExportChunkReply{Done: done})
}

func exportRequest(m *pb.ExportChunkRequest) (copyset.ExportRequest, error) {
	req := copyset.ExportRequest{
		Chunk: refOf(m.GetChunk()), Volume: backend.VolumeID(m.GetVolume()), MinApplied: m.GetMinApplied(),
		First: int(m.GetFirstBlock()), Count: int(m.GetBlockCount()), Have: m.GetFingerprints(), Lost: m.GetLost(), Only: m.GetOnly(),
	}
	if !backend.ValidChunkSize(req.Chunk.Size) {
		return req, fmt.Errorf("%w: export of a chunk of size %d", backend.ErrInvalid, req.Chunk.Size)
	}
	blocks := int(req.Chunk.Size / copyset.BlockBytes)
	if req.First > blocks || req.Count > blocks-req.First || len(req.Have) > blocks-req.First {
		return req, fmt.Errorf("%w: export of %d blocks from %d, with %d checksums, of a chunk of %d", backend.ErrInvalid, req.Count, req.First, len(req.Have), blocks)
	}
	return req, nil
}

// exportSender collects blocks into messages.
type exportSender struct {
	stream  pb.Chunk_ExportChunkServer
	message pb.ExportChunkReply
	data    []byte // of the message's blocks
	pace    func(bytes int) error
}

func (s *exportSender) add(b copyset.Block) error {
	block := &pb.ExportChunkReply_Block{Index: uint32(b.Index)}
	if !b.Hole {
		if len(b.Data) != copyset.BlockBytes {
			return fmt.Errorf("%w: block %d has %d bytes, expected %d", backend.ErrIO, b.Index, len(b.Data), copyset.BlockBytes)
		}
		if s.data == nil {
			s.data = make([]byte, 0, exportBlocks*copyset.BlockBytes)
		}
		from := len(s.data)
		s.data = append(s.data, b.Data...)
		block.Data = s.data[from:]
	}
	s.message.Blocks = append(s.message.Blocks, block)
	if len(s.message.Blocks) == exportBlocks {
		return s.flush()
	}
	return nil
}

func (s *exportSender) flush() error {
	if len(s.message.Blocks) == 0 {
		return nil
	}
	if err := s.pace(len(s.data)); err != nil {
		return err
	}
	err := s.stream.Send(&s.message)
	s.message.Blocks, s.data = s.message.Blocks[:0], s.data[:0]
	return err
}

// stopping replaces backend.ErrClosed by ErrUnreachable: the chunkserver is closing, not the
// client's volume.
func stopping(err error) error {
	if pb.StatusOf(err) == pb.StatusClosed {
		return fmt.Errorf("%w: the chunkserver is stopping", backend.ErrUnreachable)
	}
	return err
}
