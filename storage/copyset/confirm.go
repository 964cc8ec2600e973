package copyset

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
)

// After a crash, the store cannot distinguish a block that was being written from one that is corrupted, so it marks
// the block as unverified. An unverified block is never served. The replay of the log rewrites most such blocks. For
// the others, the replica asks the other voters for their copies: before the block is read or copied, and in the
// background. That needs no entry in the log. A peer's copy may be newer, and taking it is then safe for the same
// reason as in any repair. poll.go has the rules.

const (
	// confirmRest is the pause after each chunk, as a multiple of the time that the chunk took. It leaves the disk to
	// clients.
	confirmRest = 2
)

var (
	unverifiedWasWrong = planted.MarkRare("confirm: an unverified block differs from its peers, and is replaced")
	unverifiedWaits    = planted.MarkRare("confirm: a read waits, because no peer can verify its block")
)

// chunkPart is the blocks [first, first+count) of a chunk.
type chunkPart struct {
	ref          backend.ChunkRef
	vol          backend.VolumeID
	first, count int
}

func wholeChunk(ref backend.ChunkRef, vol backend.VolumeID) chunkPart {
	return chunkPart{ref, vol, 0, int(ref.Size / BlockBytes)}
}

// verifier compares unverified blocks with the other voters. Its goroutine does so in the background.
type verifier struct {
	*core
	prop    *proposer
	replay  *replay
	repairs *repairer
}

// ready says whether the replica has replayed its log. Until then, a block may differ from the peers' copies merely
// because the power cut came while it was written, or because it is ahead of what is applied.
func (r *verifier) ready() bool {
	applied := r.applied.Load()
	return applied >= r.replay.last || applied >= r.replay.end()
}

// confirmEvery is the time between two rounds in the background. It grows while blocks stay unverified.
var confirmEvery = timing.Backoff{First: 2 * time.Second, Last: time.Minute}

// run compares unverified blocks in the background, so that this is done before a replica with good copies can be lost.
func (r *verifier) run() {
	for pause := confirmEvery.First; r.sleep(waits.UntilBeat(pause)) == nil; pause = confirmEvery.After(pause) {
		if r.confirmAll() {
			pause = 0
		}
	}
}

// confirmAll compares the unverified blocks of all chunks. It returns false if some stay unverified or a comparison
// fails, so that the caller backs off.
func (r *verifier) confirmAll() (well bool) {
	well = true
	for _, id := range r.store.UnverifiedChunks() {
		info, ours := r.state.Chunks.Get(id)
		if leader, _ := r.node.Leader(); !ours || leader == 0 || r.installing.Load() || !r.ready() {
			continue
		}
		began := time.Now()
		v, err := r.confirm(r.ctx, wholeChunk(info.Ref(id, r.opts.ID), info.Volume))
		well = well && err == nil && len(v.unresolved) == 0
		if r.sleep(confirmRest*time.Since(began)) != nil {
			break
		}
	}
	return well
}

// errBeingWritten says that the copies of a block may differ only because they were read at different entries.
var errBeingWritten = fmt.Errorf("%w: the blocks are being written", backend.ErrBusy)

// confirm compares the unverified blocks of a range with those of the peers. It replaces the wrong ones, and marks
// those as lost that no replica has. Undecided blocks (verdicts.open) stay unverified.
func (r *verifier) confirm(ctx context.Context, in chunkPart) (verdicts, error) {
	if !r.ready() {
		return verdicts{}, fmt.Errorf("%w: %v has not replayed its log yet", backend.ErrBusy, r.opts.Self)
	}
	blocks, unwritten, err := r.store.Unverified(ctx, in.ref, in.vol, in.first, in.count)
	if err != nil {
		return verdicts{}, err
	}
	if len(blocks) == 0 { // they were overwritten, but the store still lists the chunk
		return verdicts{}, r.store.Confirm(ctx, in.ref, in.vol, nil)
	}
	in.first, in.count = blocks[0], blocks[len(blocks)-1]+1-blocks[0]
	own, err := r.fingerprints(ctx, in)
	if err != nil {
		return verdicts{}, err
	}
	v := r.askVoters(ctx, in, poll{first: in.first, blocks: blocks, unwritten: unwritten, own: own})
	if planted.ServeUnverified.Planted() {
		v.right, v.unresolved, v.lost = slices.Concat(v.right, v.unresolved, v.lost), nil, nil
	}
	if err := r.store.Confirm(ctx, in.ref, in.vol, v.right); err != nil {
		return v, err
	}
	if len(v.unresolved) > 0 && len(v.silent) == 0 {
		now, err := r.fingerprintsAt(ctx, in, v.upTo)
		if err != nil {
			return v, err
		}
		if slices.ContainsFunc(v.unresolved, func(block int) bool { return now[block-in.first] != own[block-in.first] }) {
			return v, errBeingWritten
		}
		r.noteOpen(in, v)
	}
	if err := r.markLost(ctx, in, v.lost); err != nil || len(v.wrong) == 0 {
		return v, err
	}
	return v, r.replaceWrong(ctx, in, own, v)
}

// confirmForRead is confirm, but fails if blocks stay unverified. The error makes the client retry, unless all voters
// have answered.
func (r *verifier) confirmForRead(in chunkPart) error {
	v, err := r.confirm(r.ctx, in)
	if err == errBeingWritten {
		return nil // the read finds them unverified again
	}
	if err != nil {
		return fmt.Errorf("%w: compare %v with its other replicas: %v", backend.ErrIO, in.ref.ID, err)
	}
	if len(v.unresolved) == 0 {
		return nil
	}
	unverifiedWaits.Reached()
	return r.noteOpen(in, v)
}

// noteOpen reports the blocks that stay unverified in the replica's status, and returns the error for a read of them.
func (r *verifier) noteOpen(in chunkPart, v verdicts) *lostError {
	open := &lostError{chunk: in.ref.ID, blocks: v.unresolved, found: &copies{silent: v.silent}}
	if !r.repairs.lost.has(in.ref.ID) {
		r.repairs.lost.note(&repairJob{ref: in.ref, vol: in.vol}, open)
	}
	return open
}

// markLost writes chunkstore.LostBlock to those of the given blocks that are still unverified.
func (r *verifier) markLost(ctx context.Context, in chunkPart, blocks []int) error {
	if len(blocks) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, r.times.Peer)
	defer cancel()
	if !r.applyMu.Acquire(ctx) {
		return ctx.Err()
	}
	defer r.applyMu.Unlock()
	_, still, err := r.store.Unverified(ctx, in.ref, in.vol, in.first, in.count)
	still = slices.DeleteFunc(still, func(block int) bool { return !isAmong(blocks, block) })
	if err != nil || len(still) == 0 {
		return err
	}
	defer r.repairs.request(in.ref, in.vol, func(error) {}) // the repair reports them in the status
	return r.repairs.giveUp(&repairJob{ref: in.ref, vol: in.vol}, &lostError{chunk: in.ref.ID, blocks: still, found: new(copies)})
}

func (r *verifier) fingerprints(ctx context.Context, in chunkPart) ([]uint64, error) {
	all := make([]uint64, in.count)
	_, err := r.store.Blocks(ctx, in.ref, in.vol, in.first, in.count, nil, true, func(block int, data []byte) error {
		all[block-in.first] = chunkstore.Fingerprint(data)
		return nil
	})
	return all, err
}

// fingerprintsAt waits until an entry is applied, and then calls fingerprints.
func (r *verifier) fingerprintsAt(ctx context.Context, in chunkPart, index uint64) ([]uint64, error) {
	waiting, cancel := context.WithTimeout(ctx, r.times.Peer)
	defer cancel()
	if err := r.awaitApplied(waiting, index); err != nil {
		return nil, err
	}
	return r.fingerprints(ctx, in)
}

// askVoters asks all other voters at once, so that one that hangs delays nothing.
func (r *verifier) askVoters(ctx context.Context, in chunkPart, p poll) verdicts {
	ctx, cancel := context.WithTimeout(ctx, r.times.Peer)
	defer cancel()
	voters := r.node.Voters()
	others := slices.DeleteFunc(slices.Clone(voters), func(id backend.ServerID) bool { return id == r.opts.Self })
	if len(voters) == 0 {
		return verdicts{unresolved: p.blocks, silent: []backend.ServerID{r.opts.Self}} // a new replica that does not know its group yet
	}
	p.asked = others
	req := ExportRequest{Chunk: in.ref, Volume: in.vol, MinApplied: r.upTo(), First: in.first, Count: in.count, Have: p.own, Lost: true}
	r.prop.sendCommitIndex()
	answers := make(chan *peerCopy, len(others))
	for _, server := range others {
		if !r.spawn(func() { answers <- r.askPeer(ctx, server, req) }) {
			answers <- nil
		}
	}
	v := p.judge()
	for left := len(others); left > 0 && len(v.unresolved) > 0; left-- {
		if c := <-answers; c != nil {
			p.copies = append(p.copies, c)
			v = p.judge()
		}
	}
	return v
}

// askPeer returns a peer's fingerprints of the blocks, or nil if it does not answer. Only blocks that differ cross the
// network.
func (r *verifier) askPeer(ctx context.Context, server backend.ServerID, req ExportRequest) *peerCopy {
	c := &peerCopy{server: server, prints: slices.Clone(req.Have)}
	var err error
	c.ExportInfo, err = r.opts.Peers.Export(ctx, server, r.opts.ID, req, func(b Block) error {
		if b.Index < req.First || b.Index >= req.First+req.Count {
			return fmt.Errorf("%w: block %d, asked for %d from %d", backend.ErrInvalid, b.Index, req.Count, req.First)
		}
		c.prints[b.Index-req.First] = chunkstore.Fingerprint(b.Data)
		return nil
	})
	if err != nil {
		r.slog.Debug("cannot compare blocks with a peer", "chunk", req.Chunk.ID, "peer", uint32(server), "err", err)
		return nil
	}
	if !c.Exists {
		clear(c.prints)
	}
	return c
}

// replaceWrong copies the wrong blocks from the peers that have the right ones. Most differ only because a peer had
// applied more entries, so it first waits until this replica has applied those too.
func (r *verifier) replaceWrong(ctx context.Context, in chunkPart, before []uint64, v verdicts) error {
	now, err := r.fingerprintsAt(ctx, in, v.upTo)
	if err != nil {
		return err
	}
	still, _, err := r.store.Unverified(ctx, in.ref, in.vol, in.first, in.count)
	if err != nil {
		return err
	}
	damaged := false
	for server, blocks := range v.wrong {
		blocks = slices.DeleteFunc(blocks, func(block int) bool { return !isAmong(still, block) })
		if len(blocks) == 0 {
			continue
		}
		unverifiedWasWrong.Reached()
		if err := r.repairs.mend(ctx, MendRequest{Chunk: in.ref, Volume: in.vol, Blocks: blocks, From: []backend.ServerID{server}}); err != nil {
			return err
		}
		damaged = damaged || slices.ContainsFunc(blocks, func(block int) bool { return now[block-in.first] == before[block-in.first] })
	}
	if damaged {
		r.slog.Warn("a chunk that was dirty at a crash differed from its other replicas, and was mended", "chunk", in.ref.ID, "volume", in.vol)
		r.opts.Mended()
	}
	return nil
}

// isDisputed confirms the unverified blocks of a chunk, and reports whether the replicas cannot agree on some.
func (r *verifier) isDisputed(ctx context.Context, in chunkPart) bool {
	v, err := r.confirm(ctx, in)
	if err != nil || len(v.silent) > 0 || len(v.unresolved) == 0 {
		return false // run goes on with what is left
	}
	r.slog.Error("blocks of a chunk differ on all replicas: nobody knows which ones are right", "chunk", in.ref.ID, "volume", in.vol, "blocks", len(v.unresolved))
	return true
}
