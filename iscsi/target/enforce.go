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

// An initiator may change the persistent reservations through any gateway, but the change fences other hosts only once
// the volume's owner enforces it. A gateway that cannot forward the command to the owner therefore takes these steps:
//
//   - It changes the record of the reservations by compare-and-swap.
//   - The owner, which polls every watchEvery, loads and enforces the change. It makes sure that no earlier open can
//     still write, and stores its epoch and the enforced version in a second record.
//   - The first gateway looks the volume up, and waits until the second record has the volume's present epoch and a
//     version that includes the change.
//
// A gateway that opens the volume later also loads the reservations later, and so has the change.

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

// sharesReservations reports whether other gateways use the same reservations as this unit.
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
	// This gateway is the owner, and its unit has already enforced the change.
	err = h.AwaitClaim(ctx)
	return err == nil, err
}

// lostBy tells the path that another gateway has taken the volume, unless h is no longer the unit's handle.
func (u *unit) lostBy(h *gateway.Handle) {
	if h != nil && h == u.path.Owned() {
		u.path.Lost()
	}
}

// followReservations enforces the changes that other gateways have stored. If this gateway owns the volume, it also
// writes the enforcement record.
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

// recordEnforcement writes the enforcement record. It returns ErrStaleEpoch if a later open of the volume has written
// it.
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

// watchReservations polls for changed reservations and wakes their units, until ctx ends.
func (s *Server) watchReservations(ctx context.Context) {
	if !s.opts.Shared || s.opts.Records == nil {
		return
	}
	mark := uint64(0)
	for range waits.Ticks(ctx, watchEvery) {
		if s.units.Count(func(*unit) bool { return true }) == 0 {
			continue // a unit loads its reservations when it opens
		}
		changed, next, err := s.opts.Records.RecordChanges(ctx, reservationPrefix, mark)
		if err != nil {
			continue // try again at the next tick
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
