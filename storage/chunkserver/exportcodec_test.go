package chunkserver

import (
	"bytes"
	"testing"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/backend/pb"
)

func FuzzExportCodec(f *testing.F) {
	var seed pb.ExportChunkReply
	for i := range exportBlocks + 3 {
		seed.Blocks = append(seed.Blocks, &pb.ExportChunkReply_Block{Index: uint32(50 * i), Data: bytes.Repeat([]byte{byte(i)}, i%3*70)})
	}
	seed.Done = &pb.ExportChunkReply_Done{Exists: true, Applied: 7}
	whole, _ := proto.Marshal(&seed)
	for _, b := range [][]byte{whole, whole[2:], whole[:100], {10, 0}, {10, 2, 24, 1}, nil} {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, message []byte) {
		var codec exportCodec
		for _, b := range [][]byte{whole[2:], message} { // Nothing of the first may show in the second.
			var got, want pb.ExportChunkReply
			err := codec.Unmarshal(mem.BufferSlice{mem.SliceBuffer(b[:len(b)/2]), mem.SliceBuffer(b[len(b)/2:])}, &got)
			if wantErr := proto.Unmarshal(b, &want); (err == nil) != (wantErr == nil) || err == nil && !proto.Equal(&got, &want) {
				t.Fatalf("got %v, %v; the library has %v, %v", &got, err, &want, wantErr)
			}
		}
	})
}
