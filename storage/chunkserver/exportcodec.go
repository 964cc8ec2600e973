package chunkserver

import (
	"slices"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/backend/pb"
)

// exportCodec is gRPC's protobuf codec for one call of ExportChunk. The usual one allocates memory for each block, and
// a rebuild then keeps the garbage collector running. Here the blocks point into one buffer, and are valid until the
// next message.
type exportCodec struct {
	buf    []byte
	blocks [exportBlocks]pb.ExportChunkReply_Block
}

func (*exportCodec) Name() string { return "proto" }

func (*exportCodec) Marshal(request any) (mem.BufferSlice, error) {
	b, err := proto.Marshal(request.(proto.Message))
	return mem.BufferSlice{mem.SliceBuffer(b)}, err
}

// Unmarshal decodes the blocks at the start of a message itself, and leaves the rest to the library.
func (c *exportCodec) Unmarshal(data mem.BufferSlice, into any) error {
	c.buf = slices.Grow(c.buf[:0], data.Len())[:data.Len()]
	data.CopyTo(c.buf)
	reply, rest := into.(*pb.ExportChunkReply), c.buf
	reply.Blocks = make([]*pb.ExportChunkReply_Block, 0, len(c.blocks))
	for i := range c.blocks {
		encoded, after := cutBytes(rest, 1)
		if encoded == nil || !decodeBlock(encoded, &c.blocks[i]) {
			break
		}
		reply.Blocks, rest = append(reply.Blocks, &c.blocks[i]), after
	}
	return proto.UnmarshalOptions{Merge: true}.Unmarshal(rest, reply)
}

// decodeBlock reports whether b has nothing but the index and then the data, each of which may be missing.
func decodeBlock(b []byte, into *pb.ExportChunkReply_Block) bool {
	into.Index = 0
	if number, kind, tag := protowire.ConsumeTag(b); number == 1 && kind == protowire.VarintType {
		if index, n := protowire.ConsumeVarint(b[tag:]); n > 0 {
			into.Index, b = uint32(index), b[tag+n:]
		}
	}
	into.Data, b = cutBytes(b, 2)
	return len(b) == 0
}

// cutBytes returns nil and b unless b begins with that field, and the field has a length.
func cutBytes(b []byte, field protowire.Number) (value, rest []byte) {
	if number, kind, tag := protowire.ConsumeTag(b); number == field && kind == protowire.BytesType {
		if value, n := protowire.ConsumeBytes(b[tag:]); n > 0 {
			return value, b[tag+n:]
		}
	}
	return nil, b
}
