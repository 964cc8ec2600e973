package copyset

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
)

// A peer that hangs, or whose packets are dropped, gives no error. A replica applies no entries while it copies blocks,
// so it must not wait for such a peer. It therefore asks all peers at once whether they can send, copies only from
// those that answer, and cancels a copy that makes no progress.

const (
	// After a peer has let a timeout pass, it is not asked again for skipPeerFactor times that timeout.
	skipPeerFactor = 2
)

var (
	errSilent      = fmt.Errorf("%w: the peer sends nothing", backend.ErrUnreachable)
	peerFellSilent = planted.MarkRare("copy: a peer sends nothing until the timeout")
)

// silentPeers has, for each peer that has let a timeout pass, the time until which it is not asked again.
type silentPeers struct{ until sync.Map }

func (s *silentPeers) has(server backend.ServerID) bool {
	until, some := s.until.Load(server)
	return some && time.Now().Before(until.(time.Time))
}

// export is Source.Export that fails with errSilent if the peer sends nothing for the timeout.
func (c *core) export(ctx context.Context, server backend.ServerID, req ExportRequest, timeout time.Duration, emit func(Block) error) (ExportInfo, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timer := time.AfterFunc(timeout, func() { cancel(errSilent) })
	defer timer.Stop()
	info, err := c.opts.Peers.Export(ctx, server, c.opts.ID, req, func(b Block) error {
		timer.Stop() // emit may wait for the pace, or for space
		defer timer.Reset(timeout)
		return emit(b)
	})
	if err != nil && context.Cause(ctx) == errSilent {
		peerFellSilent.Reached()
		c.silent.until.Store(server, time.Now().Add(skipPeerFactor*timeout))
		return info, errSilent
	}
	return info, err
}

// answering yields those of the servers that have applied minApplied and answer a request for a chunk, each as soon as
// its answer arrives. It waits for the others no longer than the timeout for peers.
func (c *core) answering(ctx context.Context, servers []backend.ServerID, ref backend.ChunkRef, vol backend.VolumeID, minApplied uint64) iter.Seq[backend.ServerID] {
	req := ExportRequest{Chunk: ref, Volume: vol, MinApplied: minApplied, Count: 1, Lost: true}
	return func(yield func(backend.ServerID) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		answers := make(chan backend.ServerID, len(servers)) // 0 for no answer
		for _, server := range servers {
			ask := func() {
				_, err := c.export(ctx, server, req, c.times.Peer, func(Block) error { return nil })
				if err != nil && !errors.Is(err, backend.ErrChecksum) && !errors.Is(err, backend.ErrExists) {
					c.slog.Debug("a peer cannot send blocks now", "chunk", ref.ID, "peer", uint32(server), "err", err)
					answers <- 0
				} else {
					answers <- server
				}
				if err == errSilent {
					c.awaitAnswer(server, req)
				}
			}
			if c.silent.has(server) || !c.spawn(ask) {
				answers <- 0
			}
		}
		for range servers {
			if server := <-answers; server != 0 && !yield(server) {
				return
			}
		}
	}
}

// awaitAnswer keeps one request open to a peer that has let the timeout pass, and counts the peer as reachable again as
// soon as it answers. A timeout does not prove that a peer hangs: it answers only once it has applied the entries that
// the request names, and it may itself have been waiting for a third replica.
func (c *core) awaitAnswer(server backend.ServerID, req ExportRequest) {
	ctx, cancel := context.WithTimeout(c.ctx, skipPeerFactor*c.times.Peer)
	defer cancel()
	_, err := c.opts.Peers.Export(ctx, server, c.opts.ID, req, func(Block) error { return nil })
	if ctx.Err() == nil && !errors.Is(err, backend.ErrUnreachable) {
		c.silent.until.Delete(server)
	}
}
