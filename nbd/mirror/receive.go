package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// receive receives a round. It replaces the worker of an earlier round, whose link may have broken unnoticed.
func (s *Service) receive(ctx context.Context, l *link, h hello) error {
	defer s.receiving.Add(-1)
	if s.receiving.Add(1) > maxIncomingRounds {
		return fmt.Errorf("%w: its gateway receives %d rounds already", backend.ErrBusy, maxIncomingRounds)
	}
	return s.work(ctx, h.Mirror, func(r *stored) error {
		if err := s.checkOffer(ctx, r.Record, h); err != nil {
			return err
		} else if r.State != pairing.Yielded {
			r.State = pairing.Secondary
		}
		if strings.HasPrefix(r.Error, linkBroken) {
			clearFailure(&r.Record)
		}
		r.Every, r.Tried, r.Sent, r.Other.Expires = h.Every, s.Now(), 0, h.Expires
		return nil
	}, func(w *worker) error {
		w.storageWatchdog.armed.Store(true)
		r := &receiver{worker: w, offer: h, writer: newRoundWriter(w.ctx, &w.storageWatchdog)}
		key := h.Mirror + w.record().Worker
		s.incomingRounds.Store(key, r.writer)
		defer s.incomingRounds.Delete(key)
		defer r.writer.redirect(nil, 0)
		defer context.AfterFunc(w.ctx, func() { r.writer.redirect(nil, 0) })() // release the volume even if the link is silent: a command may be waiting for it
		return failedRound(r.run(l))
	})
}

// discard serves stepDiscard. It frees the space of a round that the primary has dropped, and records the reason.
func (s *Service) discard(ctx context.Context, h hello) error {
	return s.work(ctx, h.Mirror, func(r *stored) error {
		r.Error, r.Sent = textOf(errors.New("the primary has dropped a round: "+strings.ReplaceAll(h.Error, remoteErrorPrefix, ""))), 0
		return checkReceives(r.Record)
	}, func(w *worker) error {
		w.storageWatchdog.armed.Store(true)
		return w.holdAll(group.discardUnfinished)
	})
}

func giveUpCommand(r pairing.Record) string {
	return fmt.Sprintf("`volume mirror demote %s --force`", r.Members[0].Name)
}

func twoPrimariesText(r pairing.Record) string {
	return "both sites are primaries: choose the one that goes on, and at the other run " + giveUpCommand(r) + ", which keeps its state as a snapshot"
}

// checkReceives returns nil if this site takes rounds, and otherwise a refusal that is worded for the primary.
func checkReceives(r pairing.Record) error {
	switch {
	case r.State == pairing.Doubtful:
		return refuse(backend.ErrBusy, "its metadata were restored: %s there keeps what it holds as a snapshot, and lets the mirror go on", giveUpCommand(r))
	case r.State == pairing.Promoting:
		return refuse(backend.ErrBusy, "a `volume mirror promote` or `volume mirror rm` has begun there: repeat it, or let this site go on with %s there", giveUpCommand(r))
	case !r.State.Receives():
		return refuse(backend.ErrBusy, "%s", twoPrimariesText(r))
	}
	return nil
}

// checkOffer enforces the rule that keeps two sites from overwriting each other: the snapshot that this site shows must
// be among the primary's snapshots up to the offered round. Only a site that has yielded, or that shows nothing yet,
// accepts any history.
func (s *Service) checkOffer(ctx context.Context, r pairing.Record, h hello) error {
	if len(h.Snapshots) != len(r.Members) {
		return errMalformed
	} else if err := checkReceives(r); err != nil {
		return err
	}
	ours, err := s.histories(ctx, r)
	for i := range ours {
		last := slices.IndexFunc(h.Snapshots[i], func(s pairing.Snapshot) bool { return s.Name == h.Round.Name })
		if last < 0 {
			return errMalformed
		}
		if shown := ours[i].at(r.Members[i].Shown); shown.ID != 0 && r.State != pairing.Yielded && !pairing.SnapshotOf(shown).In(h.Snapshots[i][:last+1]) {
			return refuse(backend.ErrBusy, "it shows %s, which the primary does not have, so the common snapshot is lost. "+
				"If the primary's state is to go on, %s at the secondary keeps that one as a snapshot; otherwise promote the secondary", shown.Name, giveUpCommand(r))
		}
	}
	return err
}

// receiver is the secondary's side of one round.
type receiver struct {
	*worker
	offer  hello
	writer *roundWriter
	ours   []history
	// volume is the member that is receiving a snapshot. It is nil between two snapshots.
	volume *held
	// began is the stepBegin request of that snapshot.
	began request
}

func (r *receiver) run(l *link) (err error) {
	if r.ours, err = r.histories(r.ctx, r.record()); err != nil {
		return err
	}
	r.prune(r.ctx, r.record(), r.ours, r.isRemoved)
	reply := answer{Worker: r.record().Worker, Snapshots: identitiesOf(r.ours), Empty: !r.record().Whole()}
	reply.Encrypted, err = r.encryptedMembers(r.ctx, r.record())
	for err == nil {
		var q request
		if q, err = r.writer.exchange(l, reply); err != nil {
			return err
		}
		reply = (answer{})
		switch {
		case q.Step == stepPublish && r.volume == nil:
			return r.publish(max(0, q.Age))
		case q.Step == stepBegin && r.volume == nil && q.Member >= 0 && q.Member < len(r.ours):
			reply.Next, err = r.begin(q)
		case q.Step == stepCheckpoint && r.volume != nil:
			err = r.checkpoint(q.Partial.Next)
		case q.Step == stepSeal && r.volume != nil:
			err = r.seal()
		default:
			return errMalformed
		}
	}
	return err
}

// isRemoved reports whether the primary once had a snapshot and has since removed it. It is false for snapshots that
// only this site has ever had.
func (r *receiver) isRemoved(member int, v backend.VolumeInfo) bool {
	return slices.Contains(r.record().Members[member].Shared, versionOf(v)) && !pairing.SnapshotOf(v).In(r.offer.Snapshots[member])
}

// begin prepares a volume to receive a snapshot. If an earlier attempt was sending the same delta, it returns the offset
// of that attempt's last checkpoint. Otherwise it makes the volume equal to the delta's base, and returns 0.
func (r *receiver) begin(q request) (next int64, err error) {
	base := r.ours[q.Member].same(q.Partial.Base)
	if base.ID == 0 && q.Partial.Base != (pairing.Snapshot{}) || !q.Partial.Of.In(r.offer.Snapshots[q.Member]) {
		return 0, errMalformed
	}
	h, err := r.hold(q.Member)
	if err != nil {
		return 0, err
	}
	defer r.writer.redirect(h.Handle, q.Size)
	if err := h.grow(q.Size); err != nil {
		return 0, err
	}
	q.Partial.Next = h.Partial.Next
	switch {
	case q.Partial == h.Partial:
	case base.ID != 0 && versionOf(base) == h.Equals && h.Info().Size == base.Size: // the usual case after a complete round
		q.Partial.Next = 0
	default:
		q.Partial.Next, err = 0, h.rewind(base)
	}
	r.volume, r.began = h, q
	if err != nil {
		return 0, err
	}
	if r.Room != nil && q.Room > r.Room() {
		return 0, fmt.Errorf("%w: the round needs %s, and its disk has %s", backend.ErrNoSpace, plain.Size(q.Room), plain.Size(r.Room()))
	}
	return q.Partial.Next, h.recordPartial(q.Partial, q.Room)
}

func (r *receiver) checkpoint(next int64) error {
	if err := r.writer.flush(); err != nil || next < 0 || next >= r.began.Size {
		return cmp.Or(err, errMalformed)
	}
	return group{r.volume}.commit(func(u *pairing.Update) {
		u.Record.Members[r.began.Member].Partial.Next = next
		r.noteProgress(&u.Record, r.writer.received.Load())
	})
}

func (r *receiver) seal() (err error) {
	as := r.began.Partial.Of
	if r.ours[r.began.Member].named(as.Name).ID != 0 {
		as = as.Alias()
	}
	if err = r.writer.flush(); err == nil {
		err = group{r.volume}.seal(as, func(record *pairing.Record, m *pairing.Member, version uint32) {
			m.Shared = append(slices.Clip(m.Shared), version)
			r.noteProgress(record, r.writer.received.Load())
		})
	}
	r.writer.redirect(nil, 0)
	r.volume = nil
	if err == nil {
		r.ours, err = r.histories(r.ctx, r.record())
	}
	return err
}

func (r *receiver) publish(age time.Duration) error {
	round := r.offer.Round
	if slices.ContainsFunc(r.ours, func(h history) bool { return h.named(round.Name).ID == 0 }) {
		return errMalformed
	}
	err := r.commit(func(u *pairing.Update) {
		r.noteProgress(&u.Record, r.writer.received.Load())
		u.Record.State, u.Record.AsOf, u.Record.Fresh = pairing.Secondary, round.AsOf, r.Now().Add(-age)
		for i, h := range r.ours {
			m := &u.Record.Members[i]
			m.Shown, m.Shared = versionOf(h.named(round.Name)), h.shared(m.Shared, r.offer.Snapshots[i])
		}
	})
	if err == nil {
		r.prune(r.ctx, r.record(), r.ours, isRound)
	}
	return err
}
