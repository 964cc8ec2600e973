package chunkserver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/storage/copyset"
)

// peerIdle is how long an unused connection to another chunkserver is kept.
const peerIdle = time.Minute

// exportWindow is the flow-control window of an export, in bytes.
const exportWindow = 2 << 20

// peerRedial finds a peer again within a second of its return, or five if packets were dropped. Calls fail at once
// between two tries, and gRPC's own pauses grow to two minutes.
var peerRedial = grpc.ConnectParams{
	Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 2, Jitter: 0.2, MaxDelay: time.Second},
	MinConnectTimeout: 4 * time.Second,
}

// peers reads chunks from other chunkservers, for replicas that catch up or repair.
type peers struct {
	scale timing.Scale
	// address returns a chunkserver's address from the address book, "" if it is unknown.
	address func(backend.ServerID) string
	// uuid returns the identity that a chunkserver must prove.
	uuid func(backend.ServerID) string
	// dial makes the connections; nil for gRPC's own.
	dial func(ctx context.Context, address string) (net.Conn, error)

	// mu guards the fields below.
	mu     sync.Mutex
	conns  map[backend.ServerID]peerConn
	closed bool
}

type peerConn struct {
	address string
	conn    *grpc.ClientConn
}

var _ copyset.Source = (*peers)(nil)

func newPeers(address, uuid func(backend.ServerID) string, dial func(context.Context, string) (net.Conn, error)) *peers {
	return &peers{address: address, uuid: uuid, dial: dial, conns: make(map[backend.ServerID]peerConn)}
}

// client returns a client for a chunkserver at its present address.
func (p *peers) client(id backend.ServerID) (pb.ChunkClient, error) {
	address := p.address(id)
	if address == "" {
		return nil, fmt.Errorf("%w: the address of %v is not known", backend.ErrUnreachable, id)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, fmt.Errorf("chunkserver: %w", backend.ErrClosed)
	}
	have := p.conns[id]
	if have.conn != nil && have.address == address {
		return pb.NewChunkClient(have.conn), nil
	}
	options := []grpc.DialOption{
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithIdleTimeout(peerIdle),
		grpc.WithConnectParams(peerRedial),
		grpc.WithDisableServiceConfig(),
		grpc.WithInitialWindowSize(exportWindow), grpc.WithInitialConnWindowSize(connWindow),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxControlMessage)),
	}
	if p.dial != nil {
		options = append(options, grpc.WithContextDialer(backend.DialChunkserver(p.dial, func() string { return p.uuid(id) })))
	}
	conn, err := grpc.NewClient("passthrough:///"+address, options...)
	if err != nil {
		return nil, fmt.Errorf("%w: %v at %s: %w", backend.ErrUnreachable, id, address, err)
	}
	if have.conn != nil {
		have.conn.Close()
	}
	p.conns[id] = peerConn{address: address, conn: conn}
	return pb.NewChunkClient(conn), nil
}

// Export implements copyset.Source.
func (p *peers) Export(ctx context.Context, server backend.ServerID, id backend.CopysetID, req copyset.ExportRequest, emit func(copyset.Block) error) (copyset.ExportInfo, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // ends the stream when emit fails
	client, err := p.client(server)
	if err != nil {
		return copyset.ExportInfo{}, err
	}
	ref := req.Chunk
	ref.Copyset = id
	stream, err := client.ExportChunk(ctx, &pb.ExportChunkRequest{
		Chunk:  &pb.ChunkRef{Id: uint64(ref.ID), Copyset: uint32(ref.Copyset), Size: ref.Size},
		Volume: uint64(req.Volume), MinApplied: req.MinApplied, Only: req.Only,
		FirstBlock: uint32(req.First), BlockCount: uint32(req.Count), Fingerprints: req.Have, Lost: req.Lost,
	}, grpc.ForceCodecV2(new(exportCodec)))
	if err != nil {
		return copyset.ExportInfo{}, pb.FromStatus(server.String(), err)
	}
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return copyset.ExportInfo{}, fmt.Errorf("%w: the export of %v by %v ended early", backend.ErrUnreachable, ref.ID, server)
		}
		if err != nil {
			return copyset.ExportInfo{}, pb.FromStatus(server.String(), err)
		}
		if done := m.GetDone(); done != nil {
			return copyset.ExportInfo{Exists: done.GetExists(), Applied: done.GetApplied(), Unverified: each.ID[int](done.GetUnverified())}, nil
		}
		for _, b := range m.GetBlocks() {
			block, err := exportedBlock(b, req)
			if err != nil {
				return copyset.ExportInfo{}, fmt.Errorf("%v sent %v: %w", server, ref.ID, err)
			}
			if err := emit(block); err != nil {
				return copyset.ExportInfo{}, err
			}
		}
	}
}

// History implements copyset.Source.
func (p *peers) History(ctx context.Context, server backend.ServerID, id backend.CopysetID) (copyset.History, error) {
	return p.history(ctx, server, &pb.GetHistoryRequest{Copyset: uint32(id)})
}

func (p *peers) history(ctx context.Context, server backend.ServerID, req *pb.GetHistoryRequest) (copyset.History, error) {
	client, err := p.client(server)
	if err != nil {
		return copyset.History{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, p.scale.Copyset().Ask)
	defer cancel()
	reply, err := client.GetHistory(ctx, req)
	if err != nil {
		return copyset.History{}, pb.FromStatus(server.String(), err)
	}
	h := copyset.History{Last: reply.GetLast(), Snapshot: reply.GetSnapshot()}
	for _, e := range reply.GetTerms() {
		h.Terms = append(h.Terms, copyset.Entry{Index: e.GetIndex(), Term: e.GetTerm()})
	}
	return h, nil
}

// Digest implements copyset.Source.
func (p *peers) Digest(ctx context.Context, server backend.ServerID, id backend.CopysetID, tag, minApplied uint64) ([]uint32, error) {
	client, err := p.client(server)
	if err != nil {
		return nil, err
	}
	m, err := client.GetDigest(ctx, &pb.GetDigestRequest{Copyset: uint32(id), Tag: tag, MinApplied: minApplied})
	if err != nil {
		return nil, pb.FromStatus(server.String(), err)
	}
	return m.GetSums(), nil
}

// Mend implements copyset.Source.
func (p *peers) Mend(ctx context.Context, server backend.ServerID, id backend.CopysetID, req copyset.MendRequest) error {
	client, err := p.client(server)
	if err != nil {
		return err
	}
	m := &pb.MendChunkRequest{Volume: uint64(req.Volume), Chunk: &pb.ChunkRef{Id: uint64(req.Chunk.ID), Copyset: uint32(id), Size: req.Chunk.Size}}
	m.Blocks, m.From = each.ID[uint32](req.Blocks), each.ID[uint32](req.From)
	if _, err := client.MendChunk(ctx, m); err != nil {
		return pb.FromStatus(server.String(), err)
	}
	return nil
}

// status asks a chunkserver for its status. It returns nil if there is no answer.
func (p *peers) status(ctx context.Context, server backend.ServerID, brief bool) *pb.ServerStatus {
	client, err := p.client(server)
	if err != nil {
		return nil
	}
	st, _ := client.GetServerStatus(ctx, &pb.GetServerStatusRequest{Brief: brief})
	return st
}

// replicaStatus returns the status of a replica on another chunkserver, unless that has none or does not answer.
func (p *peers) replicaStatus(ctx context.Context, server backend.ServerID, id backend.CopysetID) (backend.ReplicaStatus, bool) {
	for _, r := range p.status(ctx, server, false).GetReplicas() {
		if r.GetCopyset() == uint32(id) {
			return r.ToBackend(), true
		}
	}
	return backend.ReplicaStatus{}, false
}

// exportedBlock checks a block that a peer sent.
func exportedBlock(b *pb.ExportChunkReply_Block, req copyset.ExportRequest) (copyset.Block, error) {
	limit := int(req.Chunk.Size / copyset.BlockBytes)
	if req.Count > 0 {
		limit = req.First + req.Count
	}
	index, data := int(b.GetIndex()), b.GetData()
	switch {
	case index < req.First || index >= limit:
		return copyset.Block{}, fmt.Errorf("%w: block %d, asked for were %d to %d", backend.ErrInvalid, index, req.First, limit)
	case len(data) != 0 && len(data) != copyset.BlockBytes:
		return copyset.Block{}, fmt.Errorf("%w: block %d of %d bytes, expected %d", backend.ErrInvalid, index, len(data), copyset.BlockBytes)
	}
	return copyset.Block{Index: index, Hole: len(data) == 0, Data: data}, nil
}

func (p *peers) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	for _, c := range p.conns {
		c.conn.Close()
	}
}
