package chunkserver

import (
	"context"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/storage/copyset"
)

const (
	// changedPerMessage is how many chunks one message of ListChanges has.
	changedPerMessage = 128
	// maxChangedWords bounds the bitmaps of one answer to 512 MiB, which covers 16 TiB of chunks.
	maxChangedWords = 64 << 20
)

// ListChanges implements pb.ChunkServer.
func (c *control) ListChanges(m *pb.ListChangesRequest, stream pb.Chunk_ListChangesServer) error {
	r, err := c.replicas.find(backend.CopysetID(m.GetCopyset()))
	if err != nil {
		return pb.ToStatus(err)
	}
	req := copyset.ChangesRequest{Follower: backend.ServerID(m.GetFollower()), Cursor: m.GetCursor(), MinApplied: m.GetMinApplied()}
	changes, err := r.ListChanges(stream.Context(), req)
	if err != nil {
		return pb.ToStatus(stopping(err))
	}
	reply := new(pb.ListChangesReply)
	for id, blocks := range changes.Blocks {
		reply.Chunks = append(reply.Chunks, &pb.ListChangesReply_Chunk{Id: uint64(id), Blocks: blocks})
		if len(reply.Chunks) == changedPerMessage {
			if err := stream.Send(reply); err != nil {
				return err
			}
			reply = new(pb.ListChangesReply)
		}
	}
	reply.Known, reply.Cursor, reply.Applied = changes.Known, changes.Cursor, changes.Applied
	return stream.Send(reply)
}

var _ copyset.ChangeSource = (*peers)(nil)

// ListChanges implements copyset.ChangeSource.
func (p *peers) ListChanges(ctx context.Context, server backend.ServerID, id backend.CopysetID, req copyset.ChangesRequest) (copyset.Changes, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	client, err := p.client(server)
	if err != nil {
		return copyset.Changes{}, err
	}
	stream, err := client.ListChanges(ctx, &pb.ListChangesRequest{
		Copyset: uint32(id), Follower: uint32(req.Follower), Cursor: req.Cursor, MinApplied: req.MinApplied,
	})
	if err != nil {
		return copyset.Changes{}, pb.FromStatus(server.String(), err)
	}
	blocks := make(map[backend.ChunkID]copyset.BlockSet)
	for words := 0; words <= maxChangedWords; {
		m, err := stream.Recv()
		if err != nil {
			return copyset.Changes{}, pb.FromStatus(server.String(), err)
		}
		for _, chunk := range m.GetChunks() {
			blocks[backend.ChunkID(chunk.GetId())] = chunk.GetBlocks()
			words += max(1, len(chunk.GetBlocks()))
		}
		if m.GetCursor() != 0 {
			return copyset.Changes{Known: m.GetKnown(), Blocks: blocks, Cursor: m.GetCursor(), Applied: m.GetApplied()}, nil
		}
	}
	return copyset.Changes{}, fmt.Errorf("%w: %v lists more than %d bytes of changed blocks", backend.ErrInvalid, server, 8*maxChangedWords)
}
