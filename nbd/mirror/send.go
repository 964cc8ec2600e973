package mirror

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend/pairing"
)

// round brings the secondary up to the pending round or, if there is none, to the present state of the volumes. It
// reports whether it has sent the present state. final says that this is the last round before a demotion, during which
// the worker holds the volumes.
func (w *worker) round(final bool) (present bool, _ error) {
	w.storageWatchdog.armed.Store(true)
	defer w.storageWatchdog.armed.Store(false)
	r, reached := w.record(), false
	failing := r.Whole() && r.Error != "" && w.Now().Sub(r.Pending.AsOf) > stuckAfter
	// Connect first, so that no snapshot is made while the other site is unreachable.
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
		if err = t.run(); isContentsError(err) {
			return err
		}
		return orCause(c.life, err)
	})
	switch {
	case !reached:
		_ = w.releaseRounds(failing) // on failure, the next attempt repeats this
	case errors.Is(err, errDropped):
		return false, nil
	case isContentsError(err):
		_, _ = w.ask(w.ctx, r, stepDiscard, func(h *hello) { h.Error = textOf(err) }) // on failure, the next round discards it
	case err == nil:
		err = w.releaseRounds(false)
	}
	return present, failedRound(err)
}

// stuckAfter is how long a failing round may keep its snapshot on CurveBS, where a volume can have only one.
const stuckAfter = time.Minute

// releaseRounds turns the snapshots of completed rounds into bookmarks, so that their volumes can have other snapshots.
// It applies only to CurveBS, which keeps the data of one snapshot per volume. With stuck, it also releases the pending
// round, although the other site may already have received it.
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

// catchUp sends rounds until the secondary has everything that was written before the call. If a round fails by its
// contents, its snapshots may predate the user's repair, so the first such round is replaced at once.
func (w *worker) catchUp(final bool) error {
	for replaced := w.record().DryRun; ; {
		present, err := w.round(final)
		if isContentsError(err) && !replaced && w.ctx.Err() == nil {
			replaced = true
		} else if present || err != nil {
			return err
		}
	}
}

// nextRound returns the round to send, and whether it has the present state. That is the pending round if all its
// snapshots exist, or the last round if nothing has changed. Otherwise nextRound makes the snapshots of a new round.
func (w *worker) nextRound(final bool) (_ pairing.Round, present bool, _ error) {
	defer w.storageWatchdog.call()()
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

// isIdle reports whether nothing was written and no snapshot was made since the last round. After an error it returns
// false, because a new round is always safe.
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

// hello builds the hello for a mirror. Until the other site has answered once, it includes the volumes to create.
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
		} else if len(snapshots) > 0 { // start at the size of the oldest snapshot; the secondary grows with each later one
			v.Size = snapshots[0].Size
		}
		h.Pool, h.Volumes = r.Peer.Pool, append(h.Volumes, volumeSpec{r.Peer.Names[i], v.Size, v.Geometry, v.Encrypted() && !r.Peer.Plaintext})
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
