package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/copier"
	"github.com/opencurve/curve-nbd/internal/pairing"
)

const (
	// depth is how many pieces are read at a time, piece is their size, and extentPage bounds one listing.
	depth      = 32
	piece      = 512 << 10
	extentPage = 4096
	// checkpointEvery bounds the work that a broken link costs. Each checkpoint drains the link.
	checkpointEvery = 10 * time.Second
)

// transfer is the primary's side of one round.
type transfer struct {
	*worker
	lanes *lanes
}

func (t *transfer) run(round pairing.Round) error {
	r := t.record()
	h, err := t.hello(t.ctx, r)
	if err != nil {
		return err
	}
	ours, err := t.histories(t.ctx, r)
	// The commit proves that this is the history of a primary.
	if err = cmp.Or(err, t.commit(func(u *pairing.Update) { u.Record.Sent = 0 })); err != nil {
		return err
	}
	h.Round, h.Snapshots = round, identitiesOf(ours)
	theirs, err := t.lanes.first.call(request{Step: stepOffer, Hello: h})
	if err != nil || len(theirs.Snapshots) != len(ours) {
		return cmp.Or(err, errMalformed)
	}
	if theirs.Empty && r.Whole() {
		if err := t.commit(func(u *pairing.Update) { t.beginAnew(&u.Record, round) }); err != nil {
			return err
		}
	}
	if t.isGivenUp(round, ours, theirs.Snapshots) {
		return t.drop(round, ours, theirs.Snapshots)
	}
	t.lanes.join = func(ctx context.Context) (*caller, error) { return t.join(ctx, h, theirs.Worker) }
	for i := range ours {
		if err := t.sendMissing(i, ours[i], round.Name, &theirs.Snapshots[i]); err != nil {
			return err
		}
	}
	if _, err := t.lanes.first.call(request{Step: stepPublish, Age: t.Now().Sub(round.AsOf)}); err != nil {
		return err
	}
	err = t.commit(func(u *pairing.Update) {
		r := &u.Record
		t.noteProgress(r)
		r.Pending, r.AsOf, r.Fresh = pairing.Round{}, round.AsOf, round.AsOf
		for i := range r.Members {
			r.Members[i].Shown, r.Members[i].Shared = versionOf(ours[i].named(round.Name)), ours[i].shared(nil, theirs.Snapshots[i])
		}
	})
	if err == nil {
		t.prune(t.ctx, t.record(), ours, isRound)
	}
	return err
}

// isGivenUp says whether the other site lacks a snapshot of a round that has no data any more.
func (t *transfer) isGivenUp(round pairing.Round, ours []history, theirs [][]pairing.Snapshot) bool {
	for i, h := range ours {
		if v := h.named(round.Name); v.Bookmark && !pairing.SnapshotOf(v).In(theirs[i]) {
			return true
		}
	}
	return false
}

// drop ends a round that was given up, and removes its bookmarks unless the next round can begin at them.
func (t *transfer) drop(round pairing.Round, ours []history, theirs [][]pairing.Snapshot) error {
	if err := t.commit(func(u *pairing.Update) { u.Record.Pending = pairing.Round{} }); err != nil {
		return err
	}
	t.prune(t.ctx, t.record(), ours, func(i int, v backend.VolumeInfo) bool {
		return pairing.SnapshotOf(v).Name == round.Name && !pairing.SnapshotOf(v).In(theirs[i])
	})
	return errDropped
}

var errDropped = errors.New("the round was given up")

// beginAnew makes a round the first copy.
func (t *transfer) beginAnew(r *pairing.Record, round pairing.Round) {
	r.Pending, r.AsOf, r.Fresh = round, time.Time{}, t.Now()
	for i := range r.Members {
		r.Members[i].Shown = 0
	}
}

func (t *transfer) noteProgress(r *pairing.Record) {
	r.Peer.Answered = true
	t.Service.noteProgress(r, t.lanes.sent.Load())
}

func (s *Service) noteProgress(r *pairing.Record, sent int64) {
	if r.Sent, r.Error, r.Refused = sent, "", false; !r.Whole() {
		r.Fresh = s.Now()
	}
}

// join makes a further connection to the gateway that receives the round.
func (t *transfer) join(ctx context.Context, h hello, worker string) (*caller, error) {
	p := t.record().Peer
	p.Gateways = []string{t.lanes.first.gateway}
	c, err := t.connect(ctx, p)
	if err != nil {
		return nil, err
	}
	if _, err = c.call(request{Step: stepJoin, Hello: hello{Protocol: protocol, Store: h.Store, Mirror: h.Mirror, Worker: worker}}); err != nil {
		c.close()
	}
	return c, err
}

// sendMissing sends the snapshots after the newest one that both sites have, up to that of the round, and adds them to theirs.
func (t *transfer) sendMissing(member int, ours history, round string, theirs *[]pairing.Snapshot) error {
	last := slices.Index(ours, ours.named(round))
	first := last + 1
	for first > 0 && !pairing.SnapshotOf(ours[first-1]).In(*theirs) {
		first--
	}
	var base backend.VolumeInfo
	if first > 0 {
		base = ours[first-1]
	}
	for _, next := range ours[first : last+1] {
		if (next.Bookmark || !pairing.SnapshotOf(next).Travels()) && next != ours[last] {
			continue
		} else if err := t.sendSnapshot(member, next, base); err != nil {
			return fmt.Errorf("send %s: %w", next.Name, err)
		}
		base, *theirs = next, append(*theirs, pairing.SnapshotOf(next))
	}
	return nil
}

// sendSnapshot sends what differs from base or, if that is the zero value, all data. Both stay open, so nobody removes them.
func (t *transfer) sendSnapshot(member int, v, base backend.VolumeInfo) error {
	ctx := t.lanes.first.life
	from, err := t.read(ctx, v.Name, v.ID)
	if err != nil {
		return err
	}
	defer from.Release()
	begin := request{Step: stepBegin, Member: member, Size: v.Size, Partial: pairing.Partial{Of: pairing.SnapshotOf(v)}}
	job := copier.Job{
		End: v.Size, Piece: piece, Depth: depth, Interval: checkpointEvery, Rate: t.record().BPS, Read: copier.Buffered(from.Read), Write: t.lanes.write,
		List: func(ctx context.Context, off, length int64) ([]copier.Extent, error) {
			return copier.WithoutHoles(from.Extents(ctx, off, length, extentPage, nil))
		},
		Commit: func(_ context.Context, c copier.Checkpoint) error { return t.checkpoint(c.Next, v.Size) },
		Done:   func(int64) { t.progress(t.lanes.sent.Load(), 0) },
	}
	if base.ID != 0 && !base.Bookmark {
		older, err := t.read(ctx, base.Name, base.ID)
		if err != nil {
			return err
		}
		defer older.Release()
	}
	if base.ID != 0 {
		since, err := t.Gateway.Baseline(ctx, base.Name)
		if err != nil {
			return err
		}
		begin.Partial.Base, job.Zero = pairing.SnapshotOf(base), t.lanes.zero
		allocated := job.List
		job.List = func(ctx context.Context, off, length int64) ([]copier.Extent, error) {
			if off >= base.Size {
				return allocated(ctx, off, length)
			}
			return copier.WithoutHoles(from.Changes(ctx, since, off, base.Size-off, extentPage, nil))
		}
	}
	resume, err := t.lanes.first.call(begin)
	if job.From.Next = resume.Next; err != nil || resume.Next < 0 || resume.Next >= v.Size {
		return cmp.Or(err, errMalformed)
	}
	_, err = job.Run(ctx)
	return err
}

// checkpoint has the secondary store how far a snapshot has arrived, or at its end seal it.
func (t *transfer) checkpoint(next, size int64) error {
	r := request{Step: stepCheckpoint, Partial: pairing.Partial{Next: next}}
	if next >= size {
		r.Step = stepSeal
	}
	if err := t.lanes.drain(); err != nil {
		return err
	} else if _, err := t.lanes.first.call(r); err != nil {
		return err
	}
	t.progress(t.lanes.sent.Load(), 0)
	return t.commit(func(u *pairing.Update) { t.noteProgress(&u.Record) })
}
