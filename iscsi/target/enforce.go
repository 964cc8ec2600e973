package target

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// An initiator may change the reservations through any gateway. The change counts once the
// gateway that has the volume enforces it. That gateway writes a second record, beside the
// reservations: the version that it enforces, and the epoch of its open, under which nobody
// else can write. The gateway that stored the change then looks the volume up, and waits for
// a record with the epoch of the volume and a version that has the change. A gateway that
// opens the volume later also loads the reservations later.

// watchEvery is how often a gateway looks for reservations that others have changed.
const watchEvery = 200 * time.Millisecond

// enforcement is the record of what a gateway enforces.
type enforcement struct {
	Epoch   backend.Epoch `json:"epoch"`
	Version uint64        `json:"version"`
}

// isEnforced implements scsi.Options.Enforced.
func (u *unit) isEnforced(ctx context.Context, version uint64) bool {
	if !u.sharesReservations() {
		return true
	}
	if !u.asking.Acquire(ctx) {
		return false
	}
	defer u.asking.Unlock()
	if u.enforced >= version {
		return true
	}
	is, err := u.askEnforced(ctx, version)
	if err != nil && ctx.Err() == nil {
		u.server.log.Debug("whether reservations are enforced is not known", "volume", u.from.Volume, "error", err)
	}
	if is {
		u.enforced = version
	}
	return is
}

// sharesReservations says whether other gateways have the unit's reservations, too.
func (u *unit) sharesReservations() bool {
	return u.server.opts.Shared && u.server.keepsReservations(u.key)
}

// askEnforced says whether the gateway that has the volume enforces the version.
func (u *unit) askEnforced(ctx context.Context, version uint64) (bool, error) {
	v, err := u.path.Volume(ctx)
	switch {
	case err != nil:
		return false, err
	case v.Owner == "":
		u.path.Free() // so that this gateway opens it
		return false, nil
	}
	h := u.path.Owned()
	if h == nil || h.Epoch() < v.Epoch {
		u.lostBy(h)
		u.path.Wanted() // fencing takes the volume from a silent owner, as IO does
		e, err := u.server.enforcementOf(ctx, u.key.volume)
		return err == nil && e.Epoch == v.Epoch && e.Version >= version, err
	}
	// The volume is open here, and this unit enforced the change before it asked.
	err = h.AwaitClaim(ctx)
	return err == nil, err
}

// lostBy puts the unit in standby if h is its handle still, whose volume another gateway
// has taken.
func (u *unit) lostBy(h *gateway.Handle) {
	if h != nil && h == u.path.Owned() {
		u.path.Lost()
	}
}

// followReservations enforces the changes that other gateways have stored, and records it
// if this gateway has the volume.
func (u *unit) followReservations(ctx context.Context) {
	var recorded enforcement
	for range waits.Each(ctx, u.reservations) {
		err := u.enforceChanges(ctx, &recorded)
		if err != nil {
			waits.Wake(u.reservations) // to try again
			if !waits.Sleep(ctx, watchEvery) {
				return
			}
		}
	}
}

// enforceChanges is one round of followReservations.
func (u *unit) enforceChanges(ctx context.Context, recorded *enforcement) error {
	version, err := u.Refresh(ctx)
	h := u.path.Owned()
	if err != nil || version == 0 || h == nil {
		return err
	}
	now := enforcement{h.Epoch(), version}
	if now == *recorded {
		return nil
	}
	if err = h.AwaitClaim(ctx); err == nil {
		err = u.server.recordEnforcement(ctx, u.key.volume, now)
	}
	if errors.Is(err, backend.ErrStaleEpoch) {
		u.lostBy(h)
	}
	if err == nil {
		*recorded = now
	}
	return err
}

// enforcementOf returns the record of a volume, or the zero value if there is none.
func (s *Server) enforcementOf(ctx context.Context, id backend.VolumeID) (enforcement, error) {
	r, err := s.opts.Records.Record(ctx, fmt.Sprint(enforcedPrefix, uint64(id)))
	if err != nil && !errors.Is(err, backend.ErrNotFound) {
		return enforcement{}, err
	}
	return decodeEnforcement(r)
}

func decodeEnforcement(r backend.Record) (e enforcement, err error) {
	if r.Version != 0 {
		err = json.Unmarshal(r.Data, &e)
	}
	return e, err
}

// recordEnforcement writes the record. ErrStaleEpoch if a later open of the volume has.
func (s *Server) recordEnforcement(ctx context.Context, id backend.VolumeID, now enforcement) error {
	_, err := records.Update(ctx, s.opts.Records, fmt.Sprint(enforcedPrefix, uint64(id)), func(stored backend.Record) ([]byte, error) {
		switch old, err := decodeEnforcement(stored); {
		case err != nil:
			return nil, err
		case old.Epoch > now.Epoch:
			return nil, fmt.Errorf("%w: epoch %d of %v, another gateway enforces reservations under %d", backend.ErrStaleEpoch, now.Epoch, id, old.Epoch)
		}
		return json.Marshal(now)
	})
	return err
}

// watchReservations has units look at reservations that were changed, until ctx ends.
func (s *Server) watchReservations(ctx context.Context) {
	if !s.opts.Shared || s.opts.Records == nil {
		return
	}
	mark := uint64(0)
	for range waits.Ticks(ctx, watchEvery) {
		if s.units.Count(func(*unit) bool { return true }) == 0 {
			continue // one that opens looks for itself
		}
		changed, next, err := s.opts.Records.RecordChanges(ctx, reservationPrefix, mark)
		if err != nil {
			continue // the next time
		}
		mark = next
		for _, r := range changed {
			if id, ok := volumeOfRecord(r.Key); ok {
				s.units.reservationsChanged(id)
			}
		}
	}
}

// reservationsChanged has the unit of a volume load its reservations.
func (us *units) reservationsChanged(id backend.VolumeID) {
	if u, found := us.Find(unitKey{volume: id}); found {
		waits.Wake(u.reservations)
	}
}
