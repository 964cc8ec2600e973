package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/volume/copier"
)

const (
	// depth is how many pieces are read in parallel.
	depth = 32
	// piece is the size of one read.
	piece = 512 << 10
	// extentPage bounds the extents of one listing.
	extentPage = 4096
	// checkpointEvery bounds the work that is lost when a link breaks. It is long because each checkpoint waits until
	// all data in flight is written.
	checkpointEvery = 10 * time.Second
)

// transfer is the primary's side of one round.
type transfer struct {
	*worker
	connPool *connPool
	round    pairing.Round
	// ours has this site's snapshots of each member, and theirs has those that the secondary listed in its answer to the
	// offer.
	ours   []history
	theirs [][]pairing.Snapshot
}

func (t *transfer) run() error {
	if err := t.offer(); err != nil {
		return err
	}
	if t.lacksReleasedSnapshot() {
		return cmp.Or(t.drop(false), errDropped)
	}
	plan, err := t.plan()
	for i := 0; i < len(plan) && err == nil; i++ {
		err = t.send(plan[i])
	}
	if err = orCause(t.connPool.first.life, err); err != nil {
		return t.dropIfPermanent(err)
	}
	return t.publish(plan)
}

// offer offers the round to the secondary, and learns which snapshots that has.
func (t *transfer) offer() error {
	r := t.record()
	h, err := t.hello(t.ctx, r)
	if err != nil {
		return err
	}
	t.ours, err = t.histories(t.ctx, r)
	// A successful commit proves that the site was still the primary when the snapshots were listed.
	if err = cmp.Or(err, t.commit(func(u *pairing.Update) { u.Record.Sent = 0 })); err != nil {
		return err
	}
	h.Round, h.Snapshots = t.round, identitiesOf(t.ours)
	reply, err := t.connPool.first.call(request{Step: stepOffer, Hello: h})
	if err != nil || len(reply.Snapshots) != len(t.ours) {
		return cmp.Or(err, errMalformed)
	}
	if err := t.checkEncrypted(t.ctx, r, t.connPool.first.gateway, reply); err != nil {
		return err
	}
	t.theirs = reply.Snapshots
	t.connPool.join = func(ctx context.Context) (*caller, error) { return t.join(ctx, h, reply.Worker) }
	if reply.Empty && r.Whole() {
		return t.commit(func(u *pairing.Update) { t.restartFirstCopy(&u.Record) })
	}
	return nil
}

// publish makes the secondary show the round, records that here, and removes the snapshots of older rounds.
func (t *transfer) publish(sent []delta) error {
	reply, err := t.connPool.first.call(request{Step: stepPublish, Age: t.Now().Sub(t.round.AsOf)})
	if err != nil {
		return err
	}
	for _, p := range sent {
		t.theirs[p.member] = append(t.theirs[p.member], pairing.SnapshotOf(p.target))
	}
	err = t.commit(func(u *pairing.Update) {
		r := &u.Record
		t.noteProgress(r)
		r.WayBack = reply.cannotSend()
		r.Pending, r.AsOf, r.Fresh, r.Lacking = pairing.Round{}, t.round.AsOf, t.round.AsOf, nil
		for i, h := range t.ours {
			m := &r.Members[i]
			m.Shown, m.Shared = versionOf(h.named(t.round.Name)), h.shared(nil, t.theirs[i])
			m.Omitted = h.shared(m.Omitted, nil)
			if len(m.Omitted) > 0 {
				r.Lacking = append(r.Lacking, h.at(m.Omitted[0]).Name)
			}
		}
	})
	if err == nil {
		t.prune(t.ctx, t.record(), t.ours, isRound)
	}
	return err
}

// lacksReleasedSnapshot reports whether the secondary lacks a snapshot of this round whose data is gone here, because
// releaseRounds has turned it into a bookmark. Such a round can no longer be sent.
func (t *transfer) lacksReleasedSnapshot() bool {
	for i, h := range t.ours {
		if v := h.named(t.round.Name); v.Bookmark && !pairing.SnapshotOf(v).In(t.theirs[i]) {
			return true
		}
	}
	return false
}

// drop abandons the round. Of the snapshots that were taken here for rounds, it removes those that the secondary lacks,
// and keeps the others as bases for the next round. failed says that the round has failed permanently. The secondary
// then discards the round, so drop also removes the snapshots of this round that the secondary has.
func (t *transfer) drop(failed bool) error {
	err := t.commit(func(u *pairing.Update) {
		u.Record.Pending = pairing.Round{}
		u.Record.DryRun = u.Record.DryRun || failed
	})
	if err != nil {
		return err
	}
	t.prune(t.ctx, t.record(), t.ours, func(i int, v backend.VolumeInfo) bool {
		// This also removes snapshots left from earlier dropped rounds. Their removal may have failed then, because an
		// abandoned read still had them open.
		s := pairing.SnapshotOf(v)
		return s.IsRound() && (failed && s.Name == t.round.Name || !s.In(t.theirs[i]))
	})
	return nil
}

var errDropped = errors.New("the round was given up")

// restartFirstCopy resets the record for a secondary that has no complete round, so that this round counts as the first copy.
func (t *transfer) restartFirstCopy(r *pairing.Record) {
	r.Pending, r.AsOf, r.Fresh = t.round, time.Time{}, t.Now()
	for i := range r.Members {
		r.Members[i].Shown, r.Members[i].Omitted = 0, nil
	}
}

func (t *transfer) noteProgress(r *pairing.Record) {
	r.Peer.Answered = true
	t.Service.noteProgress(r, t.connPool.sent.Load())
}

func (s *Service) noteProgress(r *pairing.Record, sent int64) {
	clearFailure(r)
	r.Sent = sent
	if !r.Whole() {
		r.Fresh = s.Now()
	}
}

// join opens a further connection to the gateway that receives the round.
func (t *transfer) join(ctx context.Context, h hello, worker string) (*caller, error) {
	c, err := t.connect(ctx, t.record().Peer, t.connPool.first.gateway)
	if err != nil {
		return nil, err
	}
	if _, err = c.call(request{Step: stepJoin, Hello: hello{Protocol: protocol, Store: h.Store, Mirror: h.Mirror, Worker: worker}}); err != nil {
		c.close()
	}
	return c, err
}

// send sends one delta, starting at the last checkpoint of an earlier attempt if there is one.
func (t *transfer) send(p delta) error {
	return t.withJob(p, func(job copier.Job) error {
		begin := request{Step: stepBegin, Member: p.member, Size: p.target.Size, Room: p.room, Partial: pairing.Partial{Of: pairing.SnapshotOf(p.target)}}
		if p.base.ID != 0 {
			begin.Partial.Base, job.Zero = pairing.SnapshotOf(p.base), t.connPool.zero
		}
		resume, err := t.connPool.first.call(begin)
		if err != nil || resume.Next < 0 || resume.Next >= p.target.Size {
			return cmp.Or(err, errMalformed)
		}
		job.From.Next, job.Interval, job.Rate, job.Write = resume.Next, checkpointEvery, t.record().BPS, t.connPool.write
		job.Commit = func(_ context.Context, c copier.Checkpoint) error { return t.checkpoint(c.Next, p.target.Size) }
		job.Done = func(int64) { backend.ReportProgress(t.ctx, t.connPool.sent.Load(), 0) }
		_, err = job.Run(t.connPool.first.life)
		return err
	})
}

// withJob calls do with a job that reads the blocks of a delta. The delta's snapshots stay open meanwhile, so that they
// cannot be removed.
func (t *transfer) withJob(p delta, do func(copier.Job) error) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("send %s: %w", p.target.Name, err)
		}
	}()
	ctx, opened := t.connPool.first.life, sync.OnceFunc(t.storageWatchdog.call())
	defer opened()
	from, err := t.read(ctx, p.target.Name, p.target.ID)
	if err != nil {
		return err
	}
	defer from.Release()
	if p.base.ID != 0 && !p.base.Bookmark {
		older, err := t.read(ctx, p.base.Name, p.base.ID)
		if err != nil {
			return err
		}
		defer older.Release()
	}
	list := from.Extents
	if p.base.ID != 0 {
		since, err := t.Gateway.Baseline(ctx, p.base.Name)
		if err != nil {
			return err
		}
		list = func(ctx context.Context, off, length int64, most int, dst []backend.Extent) ([]backend.Extent, error) {
			if off >= p.base.Size {
				return from.Extents(ctx, off, length, most, dst)
			}
			return from.Changes(ctx, since, off, p.base.Size-off, most, dst)
		}
	}
	opened()
	return do(copier.Job{
		End: p.target.Size, Piece: piece, Depth: depth,
		Read: copier.Buffered(func(ctx context.Context, data []byte, off int64) error {
			defer t.storageWatchdog.call()()
			return from.Read(ctx, data, off)
		}),
		List: func(ctx context.Context, off, length int64) ([]copier.Extent, error) {
			defer t.storageWatchdog.call()()
			return copier.WithoutHoles(list(ctx, off, length, extentPage, nil))
		},
	})
}

// checkpoint makes the secondary record that a snapshot has arrived up to next. At the end of the snapshot, it makes the
// secondary seal it instead.
func (t *transfer) checkpoint(next, size int64) error {
	r := request{Step: stepCheckpoint, Partial: pairing.Partial{Next: next}}
	if next >= size {
		r.Step = stepSeal
	}
	if err := t.connPool.drain(); err != nil {
		return err
	} else if _, err := t.connPool.first.call(r); err != nil {
		return err
	}
	t.progress(t.connPool.sent.Load(), 0)
	return t.commit(func(u *pairing.Update) { t.noteProgress(&u.Record) })
}
