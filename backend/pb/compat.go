package pb

import (
	"context"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
)

// Release 1 sends its frames as the messages of a gRPC stream. Both sides still can, so that a
// cluster is upgraded one process at a time.
const (
	ioService = "curve.nbd.chunk.v1.IO"
	ioStream  = "Stream"
	ioMethod  = "/" + ioService + "/" + ioStream
)

var ioDesc = grpc.StreamDesc{StreamName: ioStream, ServerStreams: true, ClientStreams: true}

// RegisterIO has server call serve for each gRPC stream of frames. The stream ends when serve returns.
func RegisterIO(server grpc.ServiceRegistrar, serve func(context.Context, Stream) error) {
	desc := ioDesc
	desc.Handler = func(_ any, stream grpc.ServerStream) error {
		return ToStatus(serve(stream.Context(), &grpcStream{messages: stream}))
	}
	server.RegisterService(&grpc.ServiceDesc{ServiceName: ioService, Streams: []grpc.StreamDesc{desc}}, nil)
}

// OpenIO opens a gRPC stream of frames, which lives as long as ctx.
func OpenIO(ctx context.Context, conn *grpc.ClientConn) (Stream, error) {
	stream, err := conn.NewStream(ctx, &ioDesc, ioMethod, grpc.ForceCodecV2(codec{}))
	return &grpcStream{messages: stream}, err
}

type grpcStream struct {
	messages interface {
		SendMsg(any) error
		RecvMsg(any) error
	}
	received mem.Buffer
	unsent   []mem.Buffer
}

// Receive implements Stream.
func (g *grpcStream) Receive() ([]byte, error) {
	if g.received != nil {
		g.received.Free()
		g.received = nil
	}
	if err := g.messages.RecvMsg(&g.received); err != nil {
		return nil, FromStatus("gRPC", err)
	}
	if g.received.Len() == 0 {
		return nil, errEmptyFrame
	}
	return g.received.ReadOnlyData(), nil
}

// More implements Stream.
func (*grpcStream) More() bool { return false }

// SendNow implements Stream. gRPC may always wait, so it leaves all to Send.
func (g *grpcStream) SendNow(frames ...[]byte) bool {
	for _, frame := range frames {
		g.unsent = append(g.unsent, mem.Copy(frame, Pool))
	}
	return false
}

// Send implements Stream.
func (g *grpcStream) Send(frames ...[]byte) (err error) {
	g.SendNow(frames...)
	for i := 0; i < len(g.unsent) && err == nil; i++ {
		err = g.messages.SendMsg(g.unsent[i])
	}
	clear(g.unsent)
	g.unsent = g.unsent[:0]
	return err
}

// codec passes a mem.Buffer through gRPC as it is.
type codec struct{}

// gRPC finds a server's codec by the name that the client sends, in a table of the process.
func init() { encoding.RegisterCodecV2(codec{}) }

// Name implements encoding.CodecV2.
func (codec) Name() string { return "curve-frame" }

// Marshal implements encoding.CodecV2.
func (codec) Marshal(v any) (mem.BufferSlice, error) {
	frame, ok := v.(mem.Buffer)
	if !ok {
		return nil, fmt.Errorf("frame codec: cannot send a %T", v)
	}
	return mem.BufferSlice{frame}, nil
}

// Unmarshal implements encoding.CodecV2.
func (codec) Unmarshal(data mem.BufferSlice, v any) error {
	frame, ok := v.(*mem.Buffer)
	if !ok {
		return fmt.Errorf("frame codec: cannot receive into a %T", v)
	}
	*frame = data.MaterializeToBuffer(Pool)
	return nil
}
