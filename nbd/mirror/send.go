package mirror

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend/pairing"
)

// round takes the secondary to the round that is pending, or else to the present. It says whether it was the present.
// final says that the worker holds the volumes.
func (w *worker) round(final bool) (present bool, _ error) {
	w.storage.armed.Store(true)
	defer w.storage.armed.Store(false)
	r, reached := w.record(), false
	failing := r.Whole() && r.Error != "" && w.Now().Sub(r.Pending.AsOf) > stuckAfter
	// No snapshot is made while the other site is away.
	err := w.atPeer(w.ctx, r.Peer, func(c *caller) (err error) {
		if !reached {
			if err := w.releaseRounds(failing && r.Sent == 0); err != nil {
				return err
			}
		}
		reached = true
		var round pairing.Round
		if round, present, err = w.nextRound(final); err != nil {
			return err
		}
		t := &transfer{worker: w, connPool: newConnPool(c), round: round}
		defer t.connPool.close()
		if err = t.run(); isOfContents(err) {
			return err
		}
		return orCause(c.life, err)
	})
	switch {
	case !reached:
		_ = w.releaseRounds(failing) // the next attempt repeats it
	case errors.Is(err, errDropped):
		return false, nil
	case isOfContents(err):
		_, _ = w.ask(w.ctx, r, stepDiscard, func(h *hello) { h.Error = textOf(err) }) // else the next round does that
	case err == nil:
		err = w.releaseRounds(false)
	}
	return present, failedRound(err)
}

// stuckAfter is how long a round that makes no progress keeps the only snapshot that its volumes can have.
const stuckAfter = time.Minute

// releaseRounds gives up the data of the rounds that were sent, so that their volumes can have other snapshots. With stuck,
// it also gives up the round that is pending, which the other site may have all the same.
func (w *worker) releaseRounds(stuck bool) error {
	if !w.onlySends() {
		return nil
	}
	r := w.record()
	all, err := w.histories(w.ctx, r)
	for i, h := range all {
		for _, v := range h {
			if isRound(i, v) && !v.Bookmark && (stuck || pairing.SnapshotOf(v).Name != r.Pending.Name) {
				err = errors.Join(err, w.Gateway.ReleaseSnapshot(w.ctx, v.Name))
			}
		}
	}
	return err
}

// catchUp sends rounds until the secondary has all that was written before the call. A round that fails by its contents may
// be older than their cure, so the first such round is replaced at once.
func (w *worker) catchUp(final bool) error {
	for replaced := w.record().DryRun; ; {
		present, err := w.round(final)
		if isOfContents(err) && !replaced && w.ctx.Err() == nil {
			replaced = true
		} else if present || err != nil {
			return err
		}
	}
}

// nextRound makes the snapshots of a round, unless an interrupted one can go on or nothing has changed.
func (w *worker) nextRound(final bool) (_ pairing.Round, present bool, _ error) {
	defer w.storage.call()()
	r, now := w.record(), w.Now()
	all, err := w.histories(w.ctx, r)
	if err != nil || !slices.ContainsFunc(all, func(h history) bool { return h.named(r.Pending.Name).ID == 0 }) {
		return r.Pending, false, err
	}
	if !final && w.isIdle(r, all) {
		return pairing.Round{Name: pairing.SnapshotOf(all[0].at(r.Members[0].Shown)).Name, AsOf: now}, true, nil
	}
	now = w.Now()
	round := pairing.Round{Name: pairing.NewName(pairing.KindRound, now), AsOf: now}
	if err := w.commit(func(u *pairing.Update) { u.Record.Pending = round }); err != nil {
		return round, false, err
	}
	if err := w.releaseRounds(false); err != nil {
		return round, false, err
	}
	names := r.Names()
	for i := range names {
		names[i] += "@" + round.Name
	}
	_, err = w.Gateway.CreateSnapshots(w.ctx, names)
	return round, true, err
}

// isIdle says whether the last round still has all writes and snapshots. After an error, a new round is the safe choice.
func (w *worker) isIdle(r pairing.Record, all []history) bool {
	for i, m := range r.Members {
		last := all[i].at(m.Shown)
		if !isRound(i, last) || last.ID != all[i][len(all[i])-1].ID {
			return false
		}
		h, err := w.read(w.ctx, m.Name, m.Volume)
		if err != nil {
			return false
		}
		differs, err := w.differs(w.ctx, h, last)
		differs = differs || h.Info().Size != last.Size
		h.Release()
		if differs || err != nil {
			return false
		}
	}
	return true
}

// hello introduces a mirror to the other site.
func (s *Service) hello(ctx context.Context, r pairing.Record) (h hello, err error) {
	h = hello{Protocol: protocol, Mirror: r.ID, Every: r.Every, Expires: expiryOf(r.Peer)}
	if h.Store, err = s.Meta.ClusterID(ctx); err != nil || r.Peer.Answered || len(r.Peer.Names) == 0 {
		return h, err
	}
	for i, m := range r.Members {
		v, err := s.Gateway.Volume(ctx, m.Name)
		if err != nil {
			return h, err
		}
		snapshots, err := s.Gateway.History(ctx, m.Name)
		if err != nil {
			return h, err
		} else if len(snapshots) > 0 { // The secondary grows as the volume has.
			v.Size = snapshots[0].Size
		}
		h.Pool, h.Volumes = r.Peer.Pool, append(h.Volumes, volumeSpec{r.Peer.Names[i], v.Size, v.Geometry})
	}
	return h, nil
}

// ask makes a connection for a single request.
func (s *Service) ask(ctx context.Context, r pairing.Record, step step, add func(*hello)) (reply answer, _ error) {
	h, err := s.hello(ctx, r)
	if err != nil {
		return reply, err
	}
	add(&h)
	err = s.atPeer(ctx, r.Peer, func(c *caller) (err error) {
		reply, err = c.call(request{Step: step, Hello: h})
		return err
	})
	return reply, err
}

// release tells the other site that this one has written nothing after its last round.
func (w *worker) release() error {
	r := w.record()
	all, err := w.histories(w.ctx, r)
	if err == nil {
		_, err = w.ask(w.ctx, r, stepRelease, func(h *hello) { h.Round.Name = pairing.SnapshotOf(all[0].at(r.Members[0].Shown)).Name })
	}
	if err != nil {
		return failedRound(fmt.Errorf("this site is a secondary now, and keeps trying to tell the other one, where `promote --force` would lose nothing: %w", err))
	}
	return w.commit(func(u *pairing.Update) {
		clearFailure(&u.Record)
		u.Record.State, u.Record.Lacking = pairing.Secondary, nil
	})
}
