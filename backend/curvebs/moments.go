package curvebs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
	"github.com/opencurve/curve-nbd/backend/pairing"
)

// This file turns pins into snapshots that show a single point in time, whichever client writes to their volumes. A pin
// is consistent only once no write with its sn can arrive any more. The owner switches to the new sn at once, and waits
// for its own older writes. If other clients are listed, the gateway waits twice the lease time for them to switch. For
// a group of volumes, it holds all writes while the pins are made.

const (
	// occupiedTimeout is how long a new snapshot waits for the transfer that has its volume's pin.
	occupiedTimeout = 20 * time.Second
	// holdTimeout bounds how long writes wait while the MDS makes the pins.
	holdTimeout = 5 * time.Second
	// renumberedFor is how long after a call of renumber the next snapshot can skip its own.
	renumberedFor = 10 * time.Minute
)

// pendingSnapshot is a snapshot that is being made.
type pendingSnapshot struct {
	file *file
	snapshot
	// pin is zero until it is reserved.
	pin pin
}

// CreateSnapshots implements backend.Snapshots. In a group of several volumes, no other client may have one open.
func (m *meta) CreateSnapshots(ctx context.Context, names []string) (made []backend.VolumeInfo, err error) {
	var all []*pendingSnapshot
	for _, name := range names {
		one, err := m.newPendingSnapshot(ctx, name, all)
		if err != nil {
			return nil, fmt.Errorf("snapshot %.200q: %w", name, err)
		}
		all = append(all, one)
	}
	defer func() {
		for _, one := range all {
			if err == nil {
				one.file.pinning.Unlock()
			} else if one.pin.State != "" {
				m.life.start(func() { _ = m.dropPin(m.life.ctx, one.file, one.pin) }) // maintainPins tries again
			}
		}
	}()
	for _, step := range []func(context.Context, []*pendingSnapshot) error{m.reserveAll, m.pinAll, m.awaitWriters, m.readyAll} {
		if err := step(ctx, all); err != nil {
			return nil, fmt.Errorf("snapshot of %s: %w", strings.Join(names, ", "), err)
		}
	}
	for _, one := range all {
		made = append(made, m.infoOf(one.file, one.snapshot))
	}
	return made, nil
}

func (m *meta) newPendingSnapshot(ctx context.Context, name string, earlier []*pendingSnapshot) (*pendingSnapshot, error) {
	path, label, err := splitLabel(name)
	switch {
	case err != nil:
		return nil, err
	case strings.Contains(path, "@"):
		return nil, fmt.Errorf("%w: the name of its volume has an '@': rename the volume", backend.ErrNotSupported)
	case strings.HasSuffix(path, backend.HalfOverwritten):
		return nil, backend.ErrHalfOverwritten
	case !m.release.Has(curvepb.Epochs): // their lists have one place, which the guard would take
		return nil, fmt.Errorf("%w: in this release of CurveBS (%s) a gateway cannot make snapshots: upgrade it, or copy the volume while nobody uses it",
			backend.ErrNotSupported, m.release.Name)
	}
	f, described, err := m.lookUp(ctx, path)
	if err = cmp.Or(err, m.readRecords(ctx)); err != nil {
		return nil, err
	}
	if _, _, err := m.lookUp(ctx, path+"@"+label); err == nil || m.notesOf(f.id).named(label) != nil {
		return nil, fmt.Errorf("%w: choose another name", backend.ErrExists)
	}
	if slices.ContainsFunc(earlier, func(other *pendingSnapshot) bool { return other.file == f }) || len(m.notesOf(f.id).Snapshots) >= backend.MaxSnapshots {
		return nil, errOccupied
	}
	return &pendingSnapshot{file: f, snapshot: snapshot{Name: label, Size: int64(described.GetLength())}}, nil
}

// isSoleWriter says whether an open has fenced all other clients. s may be nil.
func (s *session) isSoleWriter() bool {
	return s.live() && s.serving.Load() && !s.fence.off && !s.lease.isHeld()
}

// otherWriters returns the other clients that may write to a volume. This client cannot make them switch to a new sn.
func (m *meta) otherWriters(ctx context.Context, f *file) ([]client, error) {
	if f.session.Load().isSoleWriter() {
		return nil, nil
	}
	listed, err := m.completeClientsOf(ctx, f)
	if s := f.session.Load(); s.live() {
		listed = without(listed, s.client)
	}
	return listed, err
}

func (m *meta) reserveAll(ctx context.Context, all []*pendingSnapshot) error {
	for _, one := range all {
		others, err := m.otherWriters(ctx, one.file)
		if err != nil {
			return err
		}
		if len(others) > 0 && len(all) > 1 {
			return errNoGroup(one.file, others)
		}
		// Curve's client may keep writing with the sn of the snapshot, so the next backup must read all chunks with
		// that sn again. Raising the sn first keeps these chunks few.
		one.Loose = slices.ContainsFunc(others, client.isCurves)
		if one.Loose && !one.file.isRenumbered() {
			if err := m.whenVacant(ctx, one.file, func() error { return m.renumber(ctx, one.file) }); err != nil {
				return err
			}
		}
		if err := m.whenVacant(ctx, one.file, func() error {
			p, err := m.reservePin(ctx, one.file, forGateway)
			if err == nil {
				one.pin = p
			}
			return err
		}); err != nil {
			return err
		}
	}
	return nil
}

func (f *file) isRenumbered() bool {
	at := f.renumbered.Load()
	return at != nil && time.Since(*at) < renumberedFor
}

func errNoGroup(f *file, others []client) error {
	return fmt.Errorf("%w: %s has volume %q open, and on CurveBS only the gateway that writes several volumes can give them one moment: "+
		"run the command there if it is a gateway, or else take the volumes one by one",
		backend.ErrBusy, describe(others), f.name())
}

// whenVacant repeats a call while it returns errOccupied, for up to occupiedTimeout. It fails at once if the volume's
// present snapshot will not go away by itself.
func (m *meta) whenVacant(ctx context.Context, f *file, call func() error) error {
	for began := time.Now(); ; {
		err := call()
		if !errors.Is(err, errOccupied) {
			return err
		}
		m.tryReadRecords(ctx)
		n := m.notesOf(f.id)
		err = fmt.Errorf("%w, and Curve's snapshot server or a gateway with other records has one: try again when that has ended; "+
			"if neither runs, `volume snapshot rm %s@%s` removes it", err, f.name(), strayName)
		if s := n.pinned(); s != nil && !s.isTemporary() {
			return fmt.Errorf("%w: remove %s@%s with `volume snapshot rm` first", errOccupied, f.name(), s.Name)
		} else if s != nil {
			err = fmt.Errorf("%w, and a transfer reads %s@%s: try again when that has ended; see `task list` and `volume mirror list`", errOccupied, f.name(), s.Name)
		} else if n.Pin != nil && n.Pin.State == pinMaking {
			err = fmt.Errorf("%w, and %s is making one, or has died at that: try again in a minute", errOccupied, n.Pin.Gateway)
		} else if n.Pin != nil {
			err = fmt.Errorf("%w, and its MDS is still deleting the last one: try again, and see `curve_ops_tool status` if that lasts", errOccupied)
		}
		backend.ReportProgress(ctx, int64(time.Since(began)/time.Second), 0)
		if time.Since(began) > occupiedTimeout || sleep(ctx, 2*pinPoll) != nil {
			return err
		}
	}
}

// isTemporary reports whether a snapshot is temporary: a backup, a copy or a round of a mirror removes it when it ends.
func (s snapshot) isTemporary() bool {
	return strings.HasPrefix(s.Name, pairing.KindBackup+"-") || !(pairing.Snapshot{Name: s.Name}).Travels()
}

// pinAll makes the pins. The volumes that are open here take no write meanwhile, so that they share one moment.
func (m *meta) pinAll(ctx context.Context, all []*pendingSnapshot) error {
	pinning, cancel := context.WithTimeout(ctx, holdTimeout)
	defer cancel()
	for _, one := range all {
		if s := one.file.session.Load(); s != nil && len(all) > 1 {
			s.lease.hold(true)
			defer s.lease.hold(false)
		}
	}
	now := time.Now()
	for _, one := range all {
		if err := m.makePin(pinning, one.file, &one.pin); err != nil {
			return err
		}
		one.SN, one.Created = one.pin.SN, now
		one.file.renumbered.Store(nil)
	}
	return nil
}

// awaitWriters returns when no more writes with the sn of a snapshot can arrive.
func (m *meta) awaitWriters(ctx context.Context, all []*pendingSnapshot) error {
	began := time.Now()
	for _, one := range all {
		s := one.file.session.Load()
		if s != nil {
			s.lease.learn(one.SN + 1)
			if err := s.lease.awaitOlder(ctx); err != nil {
				return err
			}
		}
		if s.isSoleWriter() {
			if _, err := s.refresh(ctx); err == nil { // nobody had taken the volume over before the pin
				continue
			}
		}
		others, err := m.otherWriters(ctx, one.file)
		if err == nil && len(others) == 0 { // Curve's client may have just opened it
			err = sleep(ctx, listingDelay-time.Since(began))
		}
		if err == nil && len(others) == 0 {
			others, err = m.otherWriters(ctx, one.file)
		}
		if err == nil && len(others) > 0 && len(all) > 1 {
			err = errNoGroup(one.file, others)
		}
		one.Loose = one.Loose || slices.ContainsFunc(others, client.isCurves)
		for err == nil && len(others) > 0 && time.Since(began) < 2*defaultLeaseTime { // as Curve's snapshot server waits
			backend.ReportProgress(ctx, int64(time.Since(began)/time.Second), 0)
			err = sleep(ctx, defaultLeaseTime/10)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (m *meta) readyAll(ctx context.Context, all []*pendingSnapshot) error {
	for _, one := range all {
		one.pin.State = pinReady
		if err := m.editNotes(ctx, one.file, func(n *notes) error {
			if !n.Pin.is(one.pin) || n.Pin.State != pinMaking {
				return fmt.Errorf("%w: it took so long that another gateway has deleted it: try again", backend.ErrBusy)
			}
			n.Pin, n.Snapshots = &one.pin, append(n.Snapshots, one.snapshot)
			return nil
		}); err != nil {
			return err
		}
	}
	return nil
}
