package target

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/iscsi"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	"github.com/opencurve/curve-nbd/iscsi/scsi"
)

// lun is a unit as one session sees it.
type lun struct {
	registry.Unit
	unit  *unit
	nexus *scsi.Nexus
	// lane is nil for the unit that answers for absent LUNs.
	lane *multipath.Lane
	// lunsChanged says that the list of units has changed, and the unit's owner has yet to be told to report that.
	lunsChanged atomic.Bool
}

// unitTable has the units that a session sees of its target. The list is never modified, only replaced.
type unitTable struct {
	session *session
	list    atomic.Pointer[[]*lun] // by number
	absent  *lun                   // for all other numbers
	change  sync.Mutex             // one change at a time; guards closed
	closed  bool
	leaving sync.WaitGroup // units that are not released yet
}

func (t *unitTable) all() []*lun {
	if p := t.list.Load(); p != nil {
		return *p
	}
	return nil
}

// find returns the unit with a LUN, or else the unit that answers for absent LUNs.
func (t *unitTable) find(n iscsi.LUN) *lun {
	if l := t.present(n); l != nil {
		return l
	}
	return t.absent
}

// present returns the unit with a LUN, or nil.
func (t *unitTable) present(n iscsi.LUN) *lun {
	number, ok := n.Number()
	if !ok {
		return nil
	}
	for _, l := range t.all() {
		if l.Number == number {
			return l
		}
	}
	return nil
}

// LUNs implements scsi.Target. The initiator learns the new list from this answer, so no
// unit has to report that it has changed.
func (t *unitTable) LUNs() []uint64 {
	for _, l := range t.all() {
		l.nexus.LUNsReported()
		l.lunsChanged.Store(false)
	}
	var luns []uint64
	for _, l := range t.all() {
		if n, ok := iscsi.LUNOf(l.Number); ok {
			luns = append(luns, n.Uint64())
		}
	}
	return luns
}

// Units implements scsi.Target.
func (t *unitTable) Units() []*scsi.Unit {
	var units []*scsi.Unit
	for _, l := range t.all() {
		units = append(units, l.unit.Unit)
	}
	return units
}

// set updates the table to the units that the directory lets the session see. It detaches old units first, and then
// attaches new ones, which waits for the metadata. A unit with a permanent fault is logged and left out, so that the
// session can use the others. A transient fault is returned as an error, so that the initiator retries its login and
// keeps its disks.
func (t *unitTable) set(ctx context.Context) error {
	t.change.Lock()
	defer t.change.Unlock()
	if t.closed {
		return backend.ErrClosed
	}
	want, err := t.session.sees()
	if err != nil {
		return err
	}
	if t.absent == nil {
		t.absent = t.attach(&lun{Unit: registry.Unit{Number: -1}, unit: t.session.server.units.absent})
	}
	next := t.keep(want)
	added, errs := t.open(ctx, slices.DeleteFunc(slices.Clone(want), func(r registry.Unit) bool {
		return slices.ContainsFunc(next, func(l *lun) bool { return l.Unit == r })
	}))
	var trouble, broken error
	for i, err := range errs {
		switch {
		case err == nil:
			next = append(next, t.attach(added[i]))
		case errors.Is(err, backend.ErrNotFound):
			t.session.server.log.Error("a logical unit has no volume", "target", t.session.target, "error", err)
		case multipath.IsLasting(err):
			t.session.server.log.Error("a logical unit cannot be served", "target", t.session.target, "error", err)
			broken = errors.Join(broken, err)
		default:
			trouble = cmp.Or(trouble, err)
		}
	}
	if len(next) == 0 { // a session without units is useless
		trouble = errors.Join(trouble, broken)
	}
	slices.SortFunc(next, func(a, b *lun) int { return a.Number - b.Number })
	t.list.Store(&next)
	return trouble
}

// keep detaches the units that are not wanted, and returns the others.
func (t *unitTable) keep(want []registry.Unit) []*lun {
	var kept, gone []*lun
	for _, l := range t.all() {
		if slices.Contains(want, l.Unit) {
			kept = append(kept, l)
		} else {
			gone = append(gone, l)
		}
	}
	t.list.Store(&kept)
	for _, l := range gone {
		t.detach(l)
	}
	return slices.Clone(kept)
}

// open acquires units, and gives each a lane. Their volumes open in the background.
func (t *unitTable) open(ctx context.Context, units []registry.Unit) ([]*lun, []error) {
	s := t.session
	described, _ := json.Marshal(hello{s.initiator, s.initiatorPort(), s.port()}) // it has only text and a number
	ctx = s.server.withListing(ctx, len(units))
	luns, errs := multipath.AcquireAll(units, func(r registry.Unit) (*lun, error) {
		u, err := s.server.units.acquire(ctx, r)
		return &lun{Unit: r, unit: u}, err
	})
	var lanes []*multipath.Lane
	for i, l := range luns {
		if errs[i] == nil {
			l.lane = l.unit.path.Attach(&s.host, l.In(s.target), described)
			lanes = append(lanes, l.lane)
		}
	}
	broken := multipath.Welcome(ctx, lanes)
	for i, l := range luns {
		if err := broken[l.lane]; err != nil {
			errs[i] = fmt.Errorf("logical unit %d: %w", l.Number, err)
			l.lane.Close()
			s.server.units.release(l.unit)
		}
	}
	return luns, errs
}

func (s *session) port() scsi.Port {
	return scsi.Port{Name: s.targetPort(), Device: s.target, ID: s.server.opts.PortalGroup}
}

// attach makes a nexus from the session to a unit that it has acquired.
func (t *unitTable) attach(l *lun) *lun {
	t.leaving.Add(1)
	l.nexus = l.unit.Attach(t.session.initiatorPort(), t.session.port(), t)
	return l
}

// detach releases the unit once none of the session's commands is executing there.
func (t *unitTable) detach(l *lun) {
	if l.lane != nil {
		l.lane.Close()
	}
	l.unit.Detach(l.nexus, func() {
		go func() { // closing a volume may wait
			t.session.server.units.release(l.unit)
			t.leaving.Done()
		}()
	})
}

// abortAll aborts the commands of the session.
func (t *unitTable) abortAll() {
	for _, l := range t.all() {
		l.unit.AbortTaskSet(l.nexus, func() {})
	}
}

func (t *unitTable) detachAll() {
	t.change.Lock()
	defer t.change.Unlock()
	t.closed = true
	for _, l := range t.all() {
		t.detach(l)
	}
	t.list.Store(nil)
	if t.absent != nil {
		t.detach(t.absent)
	}
}

// wait returns when every unit that was detached is released.
func (t *unitTable) wait() { t.leaving.Wait() }

// sees returns the units that the directory lets the session see, or ErrTargetRemoved or ErrNotAllowed.
func (s *session) sees() ([]registry.Unit, error) {
	t, ok := s.server.directory.Target(s.target)
	if !ok {
		return nil, iscsi.ErrTargetRemoved
	}
	seen, allowed := t.Sees(s.initiator)
	if !allowed {
		return nil, iscsi.ErrNotAllowed
	}
	return seen, nil
}

// mustEnd says that an error of sees ends the session.
func mustEnd(err error) bool {
	return errors.Is(err, iscsi.ErrTargetRemoved) || errors.Is(err, iscsi.ErrNotAllowed)
}

// attachUnits opens what the initiator may see of its target.
func (s *session) attachUnits(ctx context.Context) error {
	err := s.units.set(ctx)
	if err != nil && !mustEnd(err) {
		return fmt.Errorf("%w: %w", iscsi.ErrUnavailable, err)
	}
	return err
}

// targetsChanged refreshes the sessions of the named targets. It does so in parallel, because a session may wait for a
// unit to open.
func (s *Server) targetsChanged(names []string) {
	for _, name := range names {
		for _, x := range s.sessions.of(name) {
			s.watchdog.Go(x.refresh)
		}
	}
}

// refresh updates the session's units after a change of its target, and notifies the initiator.
func (s *session) refresh() {
	// Check this before set, which may wait: an initiator that has lost its access must be disconnected at once.
	if _, err := s.sees(); err != nil {
		s.conn.abort("it has to leave: " + err.Error())
		return
	}
	before := s.units.all()
	switch err := s.units.set(s.conn.ctx); {
	case err == nil || s.conn.ctx.Err() != nil:
	case mustEnd(err):
		s.conn.abort("it has to leave: " + err.Error())
		return
	default:
		s.server.log.Error("a logical unit cannot be served yet; initiators see it when they log in again", "target", s.target, "error", err)
	}
	if after := s.units.all(); !slices.Equal(before, after) {
		for _, l := range after {
			l.nexus.Notify(scsi.LUNsChanged)
			l.lunsChanged.Store(true)
		}
		s.post(s.lunsEvent())
	}
}
