package target

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	"github.com/opencurve/curve-nbd/iscsi/scsi"
)

// unitKey identifies a unit. All sessions of a volume share one unit, so that reservations and atomic commands work
// between them. Sessions that see the volume read-only share a second one.
type unitKey struct {
	volume   backend.VolumeID
	readOnly bool
}

// units are the logical units that this gateway serves. A unit is open while sessions see
// it, or a SANITIZE goes on.
type units struct {
	multipath.Table[unitKey, *unit]
	server *Server
	absent *unit // answers for LUNs that have no unit
	// stores keep the reservations, which outlive their units. The lock of the table guards them.
	stores  map[unitKey]scsi.ReservationStore
	closing sync.WaitGroup
}

// unit is a logical unit and the volume that it is on.
type unit struct {
	*scsi.Unit
	server *Server
	key    unitKey
	from   registry.Unit
	store  scsi.ReservationStore
	// path has the handle of the volume. scsi.Unit counts the commands that use the handle, and its Deactivate and Close
	// report when the handle may be released.
	path *multipath.Path

	reservations chan struct{} // signalled when the reservations may have changed
	asking       waits.Mutex   // guards enforced
	enforced     uint64        // the newest version of the reservations that is known to be enforced
	stop         context.CancelFunc
	background   sync.WaitGroup
	size         atomic.Int64 // the largest size that the volume was seen to have
}

func newUnits(s *Server) *units {
	return &units{
		server: s,
		stores: make(map[unitKey]scsi.ReservationStore),
		absent: &unit{server: s, Unit: scsi.NewAbsent(), path: new(multipath.Path)},
	}
}

// acquire returns the unit of a volume for one more session, and opens it for the first.
// Every success needs one release.
func (us *units) acquire(ctx context.Context, r registry.Unit) (*unit, error) {
	key := unitKey{r.ID, r.ReadOnly}
	u, err := us.Acquire(ctx, key, func() *unit { return us.newUnit(key, r) })
	if err == nil && !u.from.Alike(r) { // two were added at the same moment
		us.server.log.Error("logical units of one volume have different settings: those of the first count", "volume", r.Volume, "first", u.from, "other", r)
	}
	return u, err
}

func (us *units) newUnit(key unitKey, r registry.Unit) *unit {
	s := us.server
	if us.stores[key] == nil {
		us.stores[key] = s.reservations(key)
	}
	spec, _ := json.Marshal(r) // it has only text and numbers
	return &unit{
		server: s, key: key, from: r, store: us.stores[key], reservations: make(chan struct{}, 1),
		path: s.node.NewPath(multipath.Options{Volume: r.Volume, ID: r.ID, ReadOnly: r.ReadOnly, Spec: spec}),
	}
}

// release takes a session off a unit. It closes the unit if nobody else needs it.
func (us *units) release(u *unit) {
	if u != us.absent {
		us.Release(u.key)
	}
}

// SetClients is called by multipath.Table with the number of sessions.
func (u *unit) SetClients(n int) { u.path.SetClients(n) }

// sanitize keeps a unit open during a SANITIZE, which needs no session.
func (u *unit) sanitize() (over func()) {
	release := u.server.units.Hold(u.key)
	return func() { go release() } // closing a unit waits for the SANITIZE
}

// Start opens the unit for multipath.Table.
func (u *unit) Start(ctx context.Context) error {
	v, err := u.path.Describe(ctx)
	if err != nil {
		return fmt.Errorf("logical unit %d: %w", u.from.Number, err)
	}
	o := scsi.Options{
		Size: v.Size, BlockSize: v.Geometry.BlockSize, ReadOnly: u.key.readOnly,
		NoTrim: u.server.gateway.Traits().NoTrim, LogicalBlock: u.from.LogicalBlock,
		Identity:  fmt.Sprintf("cluster %s volume %d", u.server.opts.Cluster, v.ID),
		Removable: u.from.Removable, SingleID: u.from.SingleID, PhysicalBlock: u.from.PhysicalBlock, Busy: u.sanitize,
		Groups:      []scsi.PortGroup{groupOf(multipath.Group{ID: u.server.opts.PortalGroup, Optimized: !u.path.LastResort()})},
		OtherGroups: u.otherGroups, Enforced: u.isEnforced,
		PortsElsewhere: u.server.opts.Shared,
		Lost:           u.path.Lost, Wanted: u.path.Wanted, Reservations: u.store,
	}
	u.size.Store(v.Size)
	if u.Unit, err = scsi.New(ctx, o); err != nil {
		return err
	}
	ctx, u.stop = context.WithCancel(context.Background())
	u.background.Go(func() { u.path.Follow(ctx, u) })
	if u.sharesReservations() {
		u.background.Go(func() { u.followReservations(ctx) })
	}
	return nil
}

// End closes the unit for multipath.Table. The volume closes in the background, so that the next login need not wait for
// it.
func (u *unit) End() {
	u.stop()
	u.server.units.closing.Go(func() {
		u.Quit()
		u.background.Wait()
		u.Close()
		u.path.Close()
	})
}

// Activate implements multipath.Front.
func (u *unit) Activate(ctx context.Context, h *gateway.Handle) error {
	defer waits.Wake(u.reservations)
	return u.Unit.Activate(ctx, h)
}

// Deactivate implements multipath.Front. It resets the state that initiators have set here, which must not apply again
// if the unit returns.
func (u *unit) Deactivate(done func()) {
	u.Unit.Deactivate(done)
	if u.Volatile() {
		u.Reset(func() {})
	}
}

// Steered implements multipath.Front.
func (u *unit) Steered(s multipath.State) { u.Offer(s != multipath.Standby && s != multipath.Owning) }

// Resized implements multipath.Front. It ignores smaller sizes, because reports may arrive out of order and volumes
// never shrink.
func (u *unit) Resized(size int64) {
	for old := u.size.Load(); size > old; old = u.size.Load() {
		if u.size.CompareAndSwap(old, size) {
			u.Unit.Resized(size)
		}
	}
}

// otherGroups never reports standby. Linux applies one answer to all paths, and would fail IO on one that works.
func (u *unit) otherGroups() (all []scsi.PortGroup) {
	for _, g := range u.path.OtherGroups() {
		all = append(all, groupOf(g))
	}
	return all
}

// groupOf returns the target port group of a gateway, which has one port.
func groupOf(g multipath.Group) scsi.PortGroup {
	state := scsi.ActiveNonOptimized
	if g.Optimized {
		state = scsi.ActiveOptimized
	}
	return scsi.PortGroup{ID: g.ID, State: state, Ports: []uint16{g.ID}}
}

// open implements multipath.NodeOptions.Open.
func (us *units) open(ctx context.Context, spec []byte) (*multipath.Path, func(), error) {
	var r registry.Unit
	if err := json.Unmarshal(spec, &r); err != nil {
		return nil, nil, err
	}
	u, err := us.acquire(ctx, r)
	if err != nil {
		return nil, nil, err
	}
	return u.path, func() { us.release(u) }, nil
}
