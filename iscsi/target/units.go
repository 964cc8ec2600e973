package target

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/await"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	"github.com/opencurve/curve-nbd/iscsi/scsi"
)

// unitKey identifies a unit. All sessions of a volume share one, for the sake of reservations and
// atomic commands. Those that see the volume read-only share another.
type unitKey struct {
	volume   backend.VolumeID
	readOnly bool
}

// units are the logical units that this gateway serves. A unit is open while sessions see
// it, or a SANITIZE goes on.
type units struct {
	server *Server
	absent *unit // answers for LUNs that have no unit

	mu      sync.Mutex // guards all below
	open    map[unitKey]*unit
	stores  map[unitKey]scsi.ReservationStore
	changed chan struct{} // closed when the next unit has opened or closed; nil if nobody waits
}

// unit is a logical unit and the volume that it is on.
type unit struct {
	*scsi.Unit
	server *Server
	key    unitKey
	from   registry.Unit
	// handle of the volume, nil while another gateway has it. The commands that use it are
	// counted by scsi.Unit: Deactivate and Close say when it can be released.
	handle atomic.Pointer[gateway.Handle]

	// Signals for the goroutines below. Each channel has room for one.
	lost         chan struct{} // another gateway has taken the volume
	free         chan struct{} // no gateway has the volume
	reservations chan struct{} // they may have changed

	asking     chan struct{} // a lock on enforced
	enforced   uint64        // the newest version of the reservations that is known to be
	stop       context.CancelFunc
	background sync.WaitGroup

	// Guarded by units.mu:
	sessions   int
	sanitizing int
	ready      bool // else it opens or closes just now
}

func newUnits(s *Server) *units {
	return &units{
		server: s,
		open:   make(map[unitKey]*unit),
		stores: make(map[unitKey]scsi.ReservationStore),
		absent: &unit{server: s, Unit: scsi.NewAbsent()},
	}
}

// acquire returns the unit of a volume for one more session, and opens it for the first.
// Every success needs one release.
func (us *units) acquire(ctx context.Context, r registry.Unit) (*unit, error) {
	key := unitKey{r.ID, r.ReadOnly}
	for {
		us.mu.Lock()
		u := us.open[key]
		if u == nil {
			u = us.newUnit(key, r)
			us.open[key] = u
			store := us.store(key)
			us.mu.Unlock()
			err := u.start(ctx, store)
			us.setReady(u, err == nil)
			return u, err
		}
		if u.ready {
			u.sessions++
			u.countClients()
			us.mu.Unlock()
			if !u.from.Alike(r) { // two were added at the same moment
				us.server.log.Error("logical units of one volume have different settings: those of the first count", "volume", r.Volume, "first", u.from, "other", r)
			}
			return u, nil
		}
		changed := us.nextChange()
		us.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func (us *units) newUnit(key unitKey, r registry.Unit) *unit {
	u := &unit{server: us.server, key: key, from: r, sessions: 1}
	for _, c := range []*chan struct{}{&u.lost, &u.free, &u.reservations, &u.asking} {
		*c = make(chan struct{}, 1)
	}
	return u
}

// store returns where the reservations of a unit are, which outlive it. With us.mu
// held.
func (us *units) store(key unitKey) scsi.ReservationStore {
	if us.stores[key] == nil {
		us.stores[key] = us.server.reservations(key)
	}
	return us.stores[key]
}

// setReady is called when a unit has opened, or is closed and to be forgotten.
func (us *units) setReady(u *unit, ready bool) {
	us.mu.Lock()
	defer us.mu.Unlock()
	u.ready = ready
	if !ready {
		delete(us.open, u.key)
	}
	if us.changed != nil {
		close(us.changed)
		us.changed = nil
	}
}

// nextChange returns a channel that the next setReady closes. With us.mu held.
func (us *units) nextChange() <-chan struct{} {
	if us.changed == nil {
		us.changed = make(chan struct{})
	}
	return us.changed
}

// release takes a session off a unit. It closes the unit if nobody else needs it.
func (us *units) release(u *unit) {
	if u != us.absent {
		us.drop(u, &u.sessions)
	}
}

func (us *units) drop(u *unit, user *int) {
	us.mu.Lock()
	*user--
	u.countClients()
	last := u.sessions+u.sanitizing == 0
	if last {
		u.ready = false
	}
	us.mu.Unlock()
	if last {
		u.end()
		us.setReady(u, false)
	}
}

// countClients has the status of the volume show the sessions. With units.mu held.
func (u *unit) countClients() {
	if h := u.handle.Load(); h != nil {
		h.SetClients(u.sessions)
	}
}

// sanitize keeps a unit open during a SANITIZE, which needs no session.
func (u *unit) sanitize() (over func()) {
	us := u.server.units
	us.mu.Lock()
	defer us.mu.Unlock()
	u.sanitizing++
	return func() { go us.drop(u, &u.sanitizing) } // closing a unit waits for the SANITIZE
}

// quit cuts every SANITIZE short, and returns when all units are closed. There are no
// sessions any more.
func (us *units) quit() {
	us.mu.Lock()
	defer us.mu.Unlock()
	for len(us.open) > 0 {
		for _, u := range us.open {
			if u.ready { // else it closes by itself
				u.Quit()
			}
		}
		changed := us.nextChange()
		us.mu.Unlock()
		<-changed
		us.mu.Lock()
	}
}

// errReplaced says that another volume has the name of the unit's.
var errReplaced = fmt.Errorf("%w: the volume of this logical unit was removed, another has its name: remove the unit and add it again", backend.ErrNotFound)

// start opens the volume and the unit. The unit is in standby while the volume is busy: another
// gateway has it, or it is being rolled back.
func (u *unit) start(ctx context.Context, store scsi.ReservationStore) error {
	v, err := u.server.gateway.Volume(ctx, u.from.Volume)
	if err == nil && v.ID != u.from.ID {
		err = errReplaced
	}
	if err != nil {
		return fmt.Errorf("logical unit %d: volume %q: %w", u.from.Number, u.from.Volume, err)
	}
	o := scsi.Options{
		Size: v.Size, BlockSize: v.Geometry.BlockSize, ReadOnly: u.key.readOnly,
		NoTrim: u.server.gateway.Traits().NoTrim, LogicalBlock: u.from.LogicalBlock,
		Identity:  fmt.Sprintf("cluster %s volume %d", u.server.opts.Cluster, v.ID),
		Removable: u.from.Removable, PhysicalBlock: u.from.PhysicalBlock, Busy: u.sanitize,
		Groups: u.server.groups(), Enforced: u.isEnforced,
		PortsElsewhere: u.server.opts.Shared,
		Lost:           func() { await.Wake(u.lost) }, Reservations: store,
	}
	h, err := u.openVolume(ctx)
	switch {
	case err == nil:
		o.Medium = h
		u.handle.Store(h)
	case !errors.Is(err, backend.ErrBusy):
		return fmt.Errorf("logical unit %d: %w", u.from.Number, err)
	case errors.Is(err, backend.ErrRollingBack) || !u.server.opts.Shared:
		u.server.log.Warn("the volume is busy: the logical unit is in standby", "volume", u.from.Volume, "reason", err)
	default:
		u.server.log.Info("another gateway has the volume: the logical unit is in standby", "volume", u.from.Volume, "reason", err)
	}
	if u.Unit, err = scsi.New(ctx, o); err != nil {
		if h != nil {
			h.Release()
		}
		return err
	}
	ctx, u.stop = context.WithCancel(context.Background())
	if u.server.opts.Shared || h == nil {
		u.background.Go(func() { u.followVolume(ctx) })
	}
	if u.sharesReservations() {
		u.background.Go(func() { u.followReservations(ctx) })
	}
	return nil
}

// openVolume opens the volume. ErrBusy also if another gateway has taken it, and a client here
// still has it open from before.
func (u *unit) openVolume(ctx context.Context) (*gateway.Handle, error) {
	if !u.server.opts.Shared {
		return u.server.gateway.OpenOnWrite(ctx, u.from.Volume)
	}
	h, err := u.server.gateway.Open(ctx, u.from.Volume) // the open decides which path is the active one
	if err != nil {
		return nil, err
	}
	if err = h.ProveOwner(ctx); errors.Is(err, backend.ErrStaleEpoch) {
		err = fmt.Errorf("%w: another gateway took it from here, and it is not closed yet", backend.ErrBusy)
	}
	if err != nil {
		h.Release()
		return nil, err
	}
	return h, nil
}

// end undoes start.
func (u *unit) end() {
	u.stop()
	u.background.Wait()
	u.Close()
	if h := u.handle.Swap(nil); h != nil {
		h.Release()
	}
}

// followVolume opens the volume for a unit in standby when it is free, and closes it when
// another gateway has taken it.
func (u *unit) followVolume(ctx context.Context) {
	for ctx.Err() == nil {
		if !u.Active() {
			u.standBy(ctx)
			continue
		}
		select {
		case <-u.lost:
			u.becomeStandby()
		case <-ctx.Done():
		}
	}
}

// openAgain is the pause before a free volume that could not be opened is tried again. The MDS may
// be unreachable, or a client here may still have an earlier open of the volume.
const openAgain = time.Second

// standBy returns when the unit is active. Until then it follows the size of the volume.
func (u *unit) standBy(ctx context.Context) {
	updates, stop := u.server.gateway.Follow(u.key.volume)
	defer stop()
	free := false
	var again <-chan time.Time
	for {
		try := true
		select {
		case v := <-updates:
			u.Resized(v.Volume.Size)
			free = v.Free && v.Volume.State != backend.VolumeRollingBack
			try = free
		case <-u.free:
		case <-again:
		case <-ctx.Done():
			return
		}
		if try && u.becomeActive(ctx) {
			return
		}
		if again = nil; free {
			again = time.After(openAgain)
		}
	}
}

// becomeStandby puts the unit in standby. The volume is closed after the last command on it.
func (u *unit) becomeStandby() {
	h := u.handle.Swap(nil)
	if h == nil {
		return
	}
	u.server.log.Warn("another gateway has taken the volume: the logical unit is in standby", "volume", u.from.Volume)
	u.Deactivate(func() { go h.Release() })
}

// becomeActive opens the volume for a unit in standby; false if that is not possible.
func (u *unit) becomeActive(ctx context.Context) bool {
	select {
	case <-u.lost: // an earlier open
	default:
	}
	h, err := u.openVolume(ctx)
	if err != nil {
		return false
	}
	if err := u.Activate(ctx, h); err != nil {
		h.Release()
		return false
	}
	u.server.units.mu.Lock()
	u.handle.Store(h)
	u.countClients()
	u.server.units.mu.Unlock()
	u.server.log.Info("the logical unit is active", "volume", u.from.Volume)
	await.Wake(u.reservations)
	return true
}

// groups returns the target port group of this gateway, which has its one port. Each gateway
// reports the state of its own group only.
func (s *Server) groups() []scsi.PortGroup {
	return []scsi.PortGroup{{ID: s.opts.PortalGroup, State: scsi.ActiveOptimized, Ports: []uint16{s.opts.PortalGroup}}}
}
