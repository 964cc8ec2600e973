package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/gateway/api"
)

// command runs do as the worker of a volume's mirror, and then describes the mirror. do may return the name of a
// snapshot that preserves the state which the command has discarded.
func (s *Service) command(ctx context.Context, volume string, admit func(*stored) error, do func(*worker) (kept string, _ error)) (m api.Mirror, _ error) {
	id, err := s.mirrorOf(ctx, volume)
	if err = cmp.Or(s.checkSupported(), err); err != nil {
		return m, err
	}
	var found pairing.Record
	err = s.work(ctx, id, func(r *stored) error {
		found = r.Record
		return admit(r)
	}, func(w *worker) error {
		kept, err := do(w)
		m = s.describe(w.record())
		m.Kept, m.Running = kept, false
		return err
	})
	if errors.Is(err, errDone) {
		return s.describe(found), nil
	}
	return m, err
}

// errDone says that a command has nothing left to do.
var errDone = errors.New("it is done")

// Sync returns when the secondary has all that was written before the call.
func (s *Service) Sync(ctx context.Context, volume string) (api.Mirror, error) {
	return s.command(ctx, volume, func(r *stored) error {
		r.Tried = s.Now()
		if r.State != pairing.Primary {
			return fmt.Errorf("%w: %q is a secondary: run this at the primary", backend.ErrInvalid, volume)
		}
		return nil
	}, func(w *worker) (string, error) { return "", w.catchUp(false) })
}

// Demote makes this site a secondary. Without force, it first sends everything that the other site lacks. With force, it
// keeps the present state as a snapshot, and lets the other site's next round overwrite the volumes.
func (s *Service) Demote(ctx context.Context, volume string, force bool) (api.Mirror, error) {
	return s.command(ctx, volume, func(r *stored) error {
		switch {
		case r.State == pairing.Yielded, r.State.Receives() && (force && !r.Whole() || !force && r.State != pairing.Releasing):
			return errDone
		case force && s.onlySends():
			return pairing.ErrOnlySends
		case !force && r.State != pairing.Primary && r.State != pairing.Releasing:
			return fmt.Errorf("%w: %s", backend.ErrBusy, stateText[r.State])
		}
		return nil
	}, func(w *worker) (kept string, err error) {
		if force {
			err = w.holdAll(func(g group) error {
				kept, err = g.yield()
				return err
			})
			return kept, err
		} else if w.record().State == pairing.Primary {
			if err := w.holdAll(group.handOver); err != nil {
				return "", fmt.Errorf("%q is not demoted: %w", volume, err)
			}
		}
		return "", w.release()
	})
}

// handOver sends the last round, and enters the state Releasing. The epochs in the commit prove that no client has
// written since that round.
func (g group) handOver() error {
	if err := g[0].w.catchUp(true); err != nil {
		return err
	}
	return g.commit(func(u *pairing.Update) { u.Record.State = pairing.Releasing })
}

// yield keeps this site's state as a snapshot, and enters the state Yielded. Clients see that snapshot until a round
// from the other site is complete. A Doubtful site does not show it, because its volumes may hold half a round.
func (g group) yield() (kept string, _ error) {
	was := g[0].w.record().State
	if was != pairing.Primary && was != pairing.Doubtful {
		if err := g.discardUnfinished(); err != nil {
			return "", err
		}
	}
	return g.keep(func(r *pairing.Record, m *pairing.Member, version uint32) {
		clearFailure(r)
		r.State, r.Pending, r.Lacking, m.Shared, m.Omitted = pairing.Yielded, pairing.Round{}, nil, nil, nil
		if was != pairing.Doubtful {
			m.Shown = version
		}
	})
}

// keep saves the present contents of the volumes as a snapshot of the kind KindDiverged, and returns its name.
func (g group) keep(change func(*pairing.Record, *pairing.Member, uint32)) (name string, _ error) {
	now := g[0].w.Now()
	name = pairing.NewName(pairing.KindDiverged, now)
	return name, g.seal(pairing.Snapshot{Name: name, Time: now.UnixNano()}, change)
}

// Promote makes this site the primary, with the last complete round. Without force, the other site must have been demoted.
func (s *Service) Promote(ctx context.Context, volume string, force bool) (api.Mirror, error) {
	var planned bool
	m, err := s.command(ctx, volume, func(r *stored) error {
		planned = r.State == pairing.Released || r.State == pairing.Primary
		switch {
		case r.State == pairing.Primary:
			return errDone
		case !r.Whole():
			return fmt.Errorf("%w: %q has no complete round: wait for one, or end the mirror with `volume mirror rm`, which keeps its snapshots", backend.ErrBusy, volume)
		case !force && !planned && r.State != pairing.Promoting:
			return fmt.Errorf("%w: the other site has not handed %q over: run `volume mirror demote` there first. If that site is lost, --force goes on without what was written there after %s",
				backend.ErrBusy, volume, timeText(r.AsOf))
		case r.State != pairing.Doubtful:
			r.State = pairing.Promoting
		}
		return nil
	}, func(w *worker) (kept string, err error) {
		err = w.holdAll(func(g group) error {
			if w.record().State == pairing.Doubtful {
				if kept, err = g.keep(func(r *pairing.Record, _ *pairing.Member, _ uint32) { r.State = pairing.Promoting }); err != nil {
					return err
				}
			}
			if err := g.discardUnfinished(); err != nil {
				return err
			}
			return g.commit(func(u *pairing.Update) {
				clearFailure(&u.Record)
				u.Record.State, u.Record.Tried, u.Record.WayBack = pairing.Primary, time.Time{}, ""
				if planned {
					u.Record.Fresh = s.Now()
				}
			})
		})
		return kept, err
	})
	if !planned {
		m.LostSince = m.SyncedAt
	}
	return m, err
}

// Remove ends a mirror at this site, and leaves its members as ordinary volumes. A secondary's volumes are rolled back
// to the last complete round, or emptied if there is none. The volumes of a Doubtful site stay as they are.
func (s *Service) Remove(ctx context.Context, volume string) (api.Mirror, error) {
	return s.command(ctx, volume, func(r *stored) error {
		if r.State.Receives() {
			r.State = pairing.Promoting
		}
		return nil
	}, func(w *worker) (_ string, err error) {
		r := w.record()
		remove := func(u *pairing.Update) { u.Remove = true }
		switch _, gone := w.histories(ctx, r); {
		case r.State == pairing.Primary, s.onlySends() && errors.Is(gone, backend.ErrNotFound):
			err = w.commit(remove)
		case r.State == pairing.Doubtful:
			return "", w.holdAll(func(g group) error { return g.commit(remove) })
		default:
			err = w.holdAll(func(g group) error {
				if err := g.discardUnfinished(); err != nil {
					return err
				}
				return g.commit(remove)
			})
		}
		if all, _ := w.histories(ctx, r); err == nil {
			s.prune(ctx, pairing.Record{}, all, isRound)
		}
		return "", err
	})
}
