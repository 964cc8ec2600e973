package volume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// The owner of a volume is the open with the newest epoch. Meta allocates segments only for the
// owner, so the owner's table has all of them, and anything else is a hole. But an owner may not
// know yet that it has lost the volume. So there are two rules:
//
//   - The owner answers from the table alone only with a proof that it still is the owner
//     (prove). A proof is valid for proofLasts, counted from when it was asked for.
//   - A new owner first makes every copyset of the volume refuse earlier epochs. Then it waits
//     until the last proof of an earlier owner has expired, and only then serves (claim).
//
// Any copyset can give a proof, as it serves no earlier epoch. Meta can give one too. Without an
// answer from either, requests wait.

const (
	// proofLasts is short, because a new owner waits for it, but much longer than it takes to
	// get a proof.
	proofLasts = 20 * time.Millisecond
	// proofMargin allows for clocks that run at different speeds.
	proofMargin = proofLasts / 4
	// askMetaAgain is the pause after Meta could not be reached.
	askMetaAgain = 200 * time.Millisecond
)

// lease is what an open knows of its volume.
type lease struct {
	segments segmentTable
	// disk: see backend.Open.
	disk atomic.Bool
	mark atomic.Uint64 // of the last backend.VolumeUpdate
	// proven is when the last proof was asked for, as time since clockStart; 0 for never.
	proven atomic.Int64
	// claimed is closed when no earlier open can serve the volume any more.
	claimed chan struct{}
	sole    atomic.Bool // claimed is closed

	mu sync.Mutex // guards all below
	// witnesses has one chunk of each copyset of the volume. The first is on the copyset that
	// gave the last proof.
	witnesses []backend.ChunkRef
	copysets  map[backend.CopysetID]struct{}
}

// addSegment adds an allocated segment.
func (l *lease) addSegment(s *backend.Segment) {
	l.segments.add(s)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.copysets == nil {
		l.copysets = make(map[backend.CopysetID]struct{})
	}
	for _, chunk := range s.Chunks {
		if _, known := l.copysets[chunk.Copyset]; !known {
			l.copysets[chunk.Copyset] = struct{}{}
			l.witnesses = append(l.witnesses, chunk)
		}
	}
}

// witnessesFrom returns at most n witnesses, from the i-th on.
func (l *lease) witnessesFrom(i, n int) []backend.ChunkRef {
	l.mu.Lock()
	defer l.mu.Unlock()
	i = min(i, len(l.witnesses))
	return slices.Clone(l.witnesses[i:min(i+n, len(l.witnesses))])
}

// prefer puts the witness on a copyset first.
func (l *lease) prefer(id backend.CopysetID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if i := slices.IndexFunc(l.witnesses, func(w backend.ChunkRef) bool { return w.Copyset == id }); i > 0 {
		l.witnesses[0], l.witnesses[i] = l.witnesses[i], l.witnesses[0]
	}
}

// State returns what backend.Meta.Renew needs to renew this open.
func (v *Volume) State() backend.Open {
	return backend.Open{Volume: v.id, Epoch: v.epoch, Follows: v.follows, Disk: v.lease.disk.Load(), Mark: v.lease.mark.Load(), Stalls: v.longStalls()}
}

// SetDisk notes that the volume is used as a disk; see backend.Open.
func (v *Volume) SetDisk() { v.lease.disk.Store(true) }

// ApplyUpdate applies an update that backend.Meta.Renew has returned for this open.
func (v *Volume) ApplyUpdate(u backend.VolumeUpdate) {
	if u.Resume {
		v.resumeSoon()
		return
	}
	v.lease.mark.Store(u.Mark)
	if u.Lost && v.Replicated() {
		v.router.FailAll(backend.ErrStaleEpoch)
		return
	}
	v.SetInfo(u.Volume)
}

// SetInfo applies the size and the QoS that Meta has recorded. It ignores a size below the
// present one, as volumes do not shrink.
func (v *Volume) SetInfo(info backend.VolumeInfo) {
	for {
		old := v.size.Load()
		if info.Size <= old || v.size.CompareAndSwap(old, info.Size) {
			break
		}
	}
	v.limit(info.QoS)
	opened := *v.opened.Load()
	opened.QoS = info.QoS
	v.opened.Store(&opened)
}

// holeAt says whether a segment that is not in the table was a hole at now, a time that has
// just passed.
func (v *Volume) holeAt(now time.Time) bool {
	if !v.Replicated() || v.isSource {
		return true // nobody else can reach the chunks, or change them
	}
	proven := v.lease.proven.Load()
	return proven != 0 && now.Sub(clockStart)-time.Duration(proven) < proofLasts
}

// knowsHoles says whether each segment that is not in the table was a hole at now.
func (v *Volume) knowsHoles(now time.Time) bool { return !v.follows && !v.partial && v.holeAt(now) }

// ProveOwner returns nil if this open still owned the volume at some time during the call.
// ErrStaleEpoch, ErrClosed.
func (v *Volume) ProveOwner(ctx context.Context) error {
	if !v.enter() {
		return backend.ErrClosed
	}
	defer v.exit()
	return v.prove(ctx)
}

// maxProvers bounds the copysets that are asked for one proof.
const maxProvers = 64

// prove is ProveOwner for callers that keep the volume open. It asks one copyset. If there is no
// answer, it asks Meta and more and more copysets.
func (v *Volume) prove(ctx context.Context) error {
	if !v.Replicated() || v.follows {
		return nil
	}
	began := Now()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(v.ctx, cancel)()
	answers := make(completions, maxProvers+1)
	askMeta := sync.OnceFunc(func() { v.resolvers.Go(func() { v.askMeta(ctx, answers) }) })
	retry := time.NewTicker(v.tryTimeout)
	defer retry.Stop()
	for asked := 0; ; {
		witnesses := v.lease.witnessesFrom(asked, min(max(asked, 1), maxProvers-asked))
		if asked > 0 || len(witnesses) == 0 {
			askMeta()
		}
		for _, chunk := range witnesses {
			v.submitOwn(ctx, backend.OpRead, chunk, answers)
		}
		asked += len(witnesses)
		select {
		case r := <-answers:
			switch {
			case r.Err == nil:
				v.lease.prefer(r.first.op.Chunk.Copyset)
				v.lease.proven.Store(int64(began.Sub(clockStart)))
				return nil
			case errors.Is(r.Err, backend.ErrStaleEpoch):
				v.router.FailAll(r.Err)
				return r.Err
			}
		case <-retry.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// submitOwn submits an operation of the volume itself, which succeeds only under the newest epoch.
// It moves no data. When ctx ends, it is given up.
func (v *Volume) submitOwn(ctx context.Context, kind backend.OpKind, chunk backend.ChunkRef, answers completions) {
	r := &Request{Op: kind, Arrived: Now(), Wanted: ctx, Done: answers, volume: v, own: true}
	r.pending.Store(1)
	op := backend.Op{Kind: kind, Volume: v.id, Epoch: v.epoch, Chunk: chunk, Done: &r.first}
	r.first = piece{op: op, req: r, dispatchedAt: r.Arrived, sentAt: r.Arrived}
	v.resolvers.Add(1) // until it is complete
	v.submitPiece(&r.first)
}

// askMeta asks whether there is a newer open, until there is an answer.
func (v *Volume) askMeta(ctx context.Context, answers completions) {
	state := v.State()
	state.Mark = 0 // so that there is an update in any case
	for {
		updates, err := v.meta.Renew(ctx, []backend.Open{state})
		if err == nil && len(updates) == 1 && !updates[0].Resume {
			r := new(Request)
			if updates[0].Lost {
				r.Err = backend.ErrStaleEpoch
			}
			answers <- r
			return
		}
		select {
		case <-time.After(askMetaAgain):
		case <-ctx.Done():
			return
		}
	}
}

// completions receives requests that are complete.
type completions chan *Request

func (c completions) RequestDone(r *Request) { c <- r }

// claim makes every copyset of the volume refuse earlier opens. It waits for copysets that have no
// leader. New chunks need no claim, as Meta allocates them only for the newest open.
func (v *Volume) claim() {
	for left := v.lease.witnessesFrom(0, math.MaxInt32); len(left) > 0; {
		answers := make(completions, len(left))
		for _, chunk := range left {
			v.submitOwn(v.ctx, backend.OpFlush, chunk, answers)
		}
		asked := len(left)
		left = left[:0]
		for range asked {
			if r := <-answers; r.Err != nil {
				left = append(left, r.first.op.Chunk)
			}
		}
		if v.ctx.Err() != nil || v.Lost() != nil {
			return
		}
	}
	select {
	case <-time.After(proofLasts + proofMargin):
		v.claimed()
	case <-v.ctx.Done():
	}
}

// claimed lets requests proceed.
func (v *Volume) claimed() {
	v.lease.sole.Store(true)
	close(v.lease.claimed)
}

// AwaitClaim returns once no earlier open can serve or change the volume any more.
// ErrStaleEpoch, ErrClosed.
func (v *Volume) AwaitClaim(ctx context.Context) error {
	if v.lease.sole.Load() {
		return v.Lost()
	}
	tick := time.NewTicker(checkParkedEvery)
	defer tick.Stop()
	for {
		select {
		case <-v.lease.claimed:
			return v.Lost()
		case <-ctx.Done():
			return fmt.Errorf("take over volume %q: %w", v.name, ctx.Err())
		case <-tick.C:
			if err := v.Lost(); err != nil || v.ctx.Err() != nil {
				return cmp.Or(err, backend.ErrClosed)
			}
		}
	}
}
