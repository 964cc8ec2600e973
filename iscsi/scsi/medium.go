package scsi

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/volume"
)

// Medium is the volume that a unit reads and writes; *gateway.Handle is one. The unit calls
// nothing but Info once it is closed or deactivated.
type Medium interface {
	Info() gateway.Info
	Try(*volume.Request) bool
	Submit(*volume.Request)
	Extents(ctx context.Context, off, length int64, maxExtents int, dst []backend.Extent) ([]backend.Extent, error)
	Count(*gateway.Tally)
}

// medium is the Medium of a unit, with its reference count.
type medium struct {
	Medium
	unit *Unit
	// gone says that the unit has lost the medium, which ends the commands on it.
	gone atomic.Bool
	// users counts the commands on the medium, plus one while the unit has it.
	users  atomic.Int64
	unused func()      // called once when users reaches 0; set before the unit releases its reference
	called atomic.Bool // unused has been called
	lost   atomic.Bool // the unit was told that another gateway has the volume
}

func newMedium(u *Unit, m Medium) *medium {
	used := &medium{Medium: m, unit: u}
	used.users.Store(1)
	return used
}

// acquire adds a reference, and returns false if the unit has lost the medium. Each success needs one release.
func (m *medium) acquire() bool {
	m.users.Add(1)
	if m.gone.Load() {
		m.release()
		return false
	}
	return true
}

func (m *medium) release() {
	if m.users.Add(-1) == 0 && m.called.CompareAndSwap(false, true) {
		m.unused()
	}
}

// acquireMedium makes a command a user of the medium; false if there is none.
func (u *Unit) acquireMedium(c *Command) bool {
	if m := u.medium.Load(); m != nil && m.acquire() {
		c.medium = m
		return true
	}
	return false
}

// standby is the sense data for a command that needs the medium while the unit has none. An initiator then uses another
// path if it has one.
func standby() *Sense { return sense(NotReady, NotReadyStandby) }

// failure converts the error of a request to sense data. If the unit has lost the medium, the error is no fault of the
// volume, so the result is standby.
func (c *Command) failure(op backend.OpKind, err error) *Sense {
	c.medium.failed(err)
	c.failed = err
	if c.medium.gone.Load() {
		return standby()
	}
	return senseOf(op, err)
}

// failed calls Options.Lost, once, if err says that another gateway has the volume.
func (m *medium) failed(err error) {
	if errors.Is(err, backend.ErrStaleEpoch) && m.lost.CompareAndSwap(false, true) && m.unit.lost != nil {
		m.unit.lost()
	}
}

// Activate gives a unit in standby its medium. It loads the reservations first, so that
// changes made through another gateway are enforced from the first command on.
func (u *Unit) Activate(ctx context.Context, m Medium) error {
	info := m.Info()
	if info.BlockSize != u.mediumBlock {
		return fmt.Errorf("%w: medium has blocks of %d bytes, the unit %d", backend.ErrInvalid, info.BlockSize, u.mediumBlock)
	}
	u.changing.Lock()
	defer u.changing.Unlock()
	next, _, err := load(ctx, u.reservations)
	if err != nil {
		return err
	}
	if !u.medium.CompareAndSwap(nil, newMedium(u, m)) {
		return fmt.Errorf("%w: the unit has a medium", backend.ErrBusy)
	}
	u.enforce(next, nil)
	u.blocks()
	u.changeState()
	return nil
}

// Deactivate takes the medium away from the unit, which is in standby then. done is called
// when the last command on the medium has ended, on any goroutine; it must not block.
func (u *Unit) Deactivate(done func()) {
	m := u.medium.Swap(nil)
	if m == nil {
		done()
		return
	}
	m.unused = done
	m.gone.Store(true)
	u.changeState()
	m.release()
}

// Offer sets whether a unit in standby reports the state active/non-optimized. Such a unit passes TEST UNIT READY, so
// that multipath software uses the path if it has no better one, and answers reads and writes with BUSY until Activate.
func (u *Unit) Offer(usable bool) {
	if u.offered.Swap(usable) != usable && !u.Active() {
		u.changeState()
	}
}

// changeState updates the access states and notifies the initiators, after the unit has gained or lost its medium.
func (u *Unit) changeState() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.refreshAccess()
	u.recallSanitize()
	u.notifyLocked(nil, AccessStateChanged)
}

// Active says whether the unit has a medium.
func (u *Unit) Active() bool { return u.medium.Load() != nil }

// readOnly says whether nobody may write, whatever the mode pages say.
func (u *Unit) readOnly() bool {
	if u.protected {
		return true
	}
	m := u.medium.Load()
	return m != nil && m.Info().ReadOnly
}
