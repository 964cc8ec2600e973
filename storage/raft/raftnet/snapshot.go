package raftnet

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
)

// A small raft snapshot is one message on the data link. A larger one gets a link of its own, so
// that the AppendEntries of all copysets do not wait behind it. It is sent in parts, which are
// answered one by one; the last part is in the InstallSnapshot message. Older chunkservers do not
// know parts. They refuse the new link, and keep the data link.

// InstallSnapshot implements raft.Transport.
func (g *Group) InstallSnapshot(id raft.ServerID, _ raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	if args.Size > maxSnapshot || len(args.Configuration) > maxConfigBytes {
		return fmt.Errorf("%w: raft snapshot of %d bytes with a configuration of %d, at most %d and %d", backend.ErrInvalid, args.Size, len(args.Configuration), maxSnapshot, maxConfigBytes)
	}
	if args.Size <= maxSnapshotBody {
		l, err := g.dataLink(ParsePeer(id), appendTimeout)
		if err != nil {
			return err
		}
		return g.sendSnapshot(l, args, resp, data, args.Size)
	}
	l, hangUp, err := g.net.snapshotLink(ParsePeer(id))
	if err != nil {
		return fmt.Errorf("link for a raft snapshot of %d bytes, which older chunkservers refuse: %w", args.Size, err)
	}
	defer hangUp()
	left := args.Size
	for ; left > maxSnapshotPart; left -= maxSnapshotPart {
		if err := g.sendPart(l, data); err != nil {
			return err
		}
	}
	return g.sendSnapshot(l, args, resp, data, left)
}

// sendSnapshot sends the InstallSnapshot message with the last size bytes of the raft snapshot.
func (g *Group) sendSnapshot(l *link, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader, size int64) error {
	body, err := readBody(data, size)
	if err != nil {
		return err
	}
	c := &call{}
	if err := g.roundTrip(l, typeSnapshot, c, snapshotTimeout, func(m *message) { putSnapshot(m, args, body) }); err != nil {
		return err
	}
	*resp = raft.InstallSnapshotResponse{RPCHeader: responseHeader, Term: c.term, Success: c.granted}
	return nil
}

func (g *Group) sendPart(l *link, data io.Reader) error {
	part, err := readBody(data, maxSnapshotPart)
	if err != nil {
		return err
	}
	return g.roundTrip(l, typeSnapshotPart, &call{}, appendTimeout, func(m *message) { m.bytes(part) })
}

func readBody(data io.Reader, size int64) ([]byte, error) {
	b := make([]byte, size)
	if _, err := io.ReadFull(data, b); err != nil {
		return nil, fmt.Errorf("reading the raft snapshot to send: %w", err)
	}
	return b, nil
}

// snapshotLink opens a link to a peer for one raft snapshot.
func (n *Net) snapshotLink(to backend.ServerID) (l *link, hangUp func(), err error) {
	p, err := n.known(to)
	if err != nil {
		return nil, nil, err
	}
	p.mu.Lock()
	address := p.address
	p.mu.Unlock()
	if l, err = p.dial(n.ctx, kindSnapshot, address); err != nil {
		return nil, nil, fmt.Errorf("%w: %v: %w", backend.ErrUnreachable, to, err)
	}
	stop := context.AfterFunc(n.ctx, func() { l.close(errLinkClosed) })
	var both sync.WaitGroup
	both.Go(l.write)
	both.Go(func() { l.close(l.read(0, l.handleAnswer)) })
	return l, func() {
		stop()
		l.close(errLinkClosed)
		both.Wait()
	}, nil
}

// parts has the parts of a raft snapshot that have arrived before its InstallSnapshot.
type parts struct {
	list [][]byte
	size int64
}

// addPart keeps a part. The caller must not use body afterwards.
func (in *inboundLink) addPart(h head, body []byte) error {
	in.parts.size += int64(len(body))
	if in.parts.size > maxSnapshot {
		return fmt.Errorf("%w: raft snapshot of more than %d bytes", errWire, maxSnapshot)
	}
	in.parts.list = append(in.parts.list, body)
	in.link.send(head{kind: typeSnapshotPartAnswer, id: h.id}, appendVoteAnswer(nil, 0, true))
	return nil
}

// joinParts returns the whole raft snapshot: all parts, and then end, which came with the request.
func (in *inboundLink) joinParts(s *raft.InstallSnapshotRequest, end []byte) io.Reader {
	readers := make([]io.Reader, 0, len(in.parts.list)+1)
	for _, part := range append(in.parts.list, end) {
		readers = append(readers, bytes.NewReader(part))
	}
	s.Size += in.parts.size
	in.parts = parts{}
	return io.MultiReader(readers...) // a MultiReader frees what was read
}
