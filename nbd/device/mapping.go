package device

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/nbd"
	"github.com/opencurve/curve-nbd/nbd/kernel"
)

const (
	// retryFirst is the time between two looks at a device that the kernel is setting up.
	retryFirst = 20 * time.Millisecond
	// sizeCheck is how often the size of a volume is compared with its device's:
	// another gateway may have resized it.
	sizeCheck = time.Second
	// openTimeout bounds one attempt to open a volume again.
	openTimeout = 10 * time.Second
	// timerSlack is how late the kernel's timer of a request may expire, as it is rounded up to a second.
	timerSlack = time.Second
	// maxGiveUp bounds mapping.giveUp, unless the Spec asks for more.
	maxGiveUp = 5 * time.Minute
)

// mapping is the gateway's side of one device. Its keeper, the goroutine that runs keep, replaces connections that
// break.
type mapping struct {
	manager *Manager
	// record is written under both Manager.mu and mu (see amend), so either lock allows reading it. Once the keeper
	// runs, only the identity, the stamp, and fields that an earlier version did not record still change.
	record record
	// gateway is the gateway that has the volume. It is nil until the record's Store is open.
	gateway atomic.Pointer[gateway.Gateway]

	// live is the number of connections that are served.
	live     atomic.Int64
	siblings nbd.Siblings
	// handed are the sockets inherited from another gateway, until the keeper adopts them.
	handed []*os.File
	// kernelTimeout is the kernel's request timeout, after which it drops one of several connections. The keeper owns it.
	kernelTimeout time.Duration
	// connectedAt is when the device last got connections. The keeper owns it.
	connectedAt time.Time
	// updating is set while update is at work.
	updating atomic.Bool
	// unmapping has a token while an Unmap without force is at work.
	unmapping chan struct{}
	// wake has a token when the keeper should look.
	wake chan struct{}
	// life ends when the keeper is to stop. kept is closed when it has stopped.
	life       context.Context
	stop       context.CancelFunc
	keeperDone chan struct{}

	mu sync.Mutex // guards all below
	// anchor keeps the volume open while connections come and go. It is nil before open and after release.
	anchor    *gateway.Handle
	links     []*nbd.Attachment // those that are served
	state     string
	problem   string // why it is not attached, or what is wrong although it is
	size      int64  // the size that the kernel has for the device
	thread    int64  // the id of the thread that serves it, when attached by ioctl
	updateErr error  // why the last update failed
	// changed is when state last changed.
	changed time.Time
	// resent is when the kernel will have sent again all requests that were lost with the last broken connection.
	resent time.Time
}

func newMapping(m *Manager, r record, state string) *mapping {
	d := &mapping{manager: m, record: r, state: state, changed: time.Now(), kernelTimeout: r.Timeout, wake: make(chan struct{}, 1), keeperDone: make(chan struct{})}
	d.unmapping = make(chan struct{}, 1)
	d.life, d.stop = context.WithCancel(context.Background())
	if r.Store == "" {
		d.gateway.Store(m.gateway)
	}
	return d
}

func (m *mapping) path() string { return kernel.DevicePath(m.record.Index) }

// poke wakes the keeper. It does not block.
func (m *mapping) poke() {
	waits.Wake(m.wake)
}

func (m *mapping) set(state string, problem error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.state == StateDetaching {
		return
	}
	if m.state != state {
		m.changed = time.Now()
	}
	m.state, m.problem = state, ""
	if problem != nil {
		m.problem = problem.Error()
	}
}

// config is the mapping as the kernel gets it.
func (m *mapping) config(s *sockets) kernel.Config {
	c := kernel.Config{
		Index: m.record.Index, ReadOnly: m.record.ReadOnly, BlockSize: m.recorded().BlockSize,
		Timeout: m.kernelTimeout, DeadTimeout: m.record.Reattach,
		Backend: m.record.Backend, Sockets: s.ends, NoTrim: m.gateway.Load().Traits().NoTrim,
	}
	if m.keepsSlowConnection() {
		c.Timeout = 0
	}
	return c
}

// keepsSlowConnection reports whether the kernel can be told to keep the device's connection however slow it is. That needs
// netlink, Linux 5.8, and a device with only one connection.
func (m *mapping) keepsSlowConnection() bool {
	return m.record.Connections == 1 && !m.record.Ioctl && m.manager.system.WaitsForOnly()
}

// open opens the volume, which stays open for as long as the mapping does.
func (m *mapping) open(ctx context.Context) (*gateway.Handle, error) {
	m.mu.Lock()
	h := m.anchor
	m.mu.Unlock()
	if h != nil {
		return h, nil
	}
	h, err := m.handle(ctx)
	if err != nil {
		return nil, err
	}
	if err := m.identify(ctx, h); err != nil {
		h.Release()
		return nil, err
	}
	m.mu.Lock()
	m.anchor = h
	m.mu.Unlock()
	return h, nil
}

// identify records the identity of a new device's volume, because another volume may get its name later.
func (m *mapping) identify(ctx context.Context, h *gateway.Handle) error {
	if m.record.Identity != "" {
		return nil
	}
	identity, err := h.Identity(ctx)
	if err == nil {
		m.manager.amend(m, func(r *record) { r.Identity = identity })
	} else if errors.Is(err, backend.ErrReadOnly) { // a read-only copy of an old store has no identity, and cannot get one
		return nil
	}
	return err
}

// release closes the volume.
func (m *mapping) release() {
	m.mu.Lock()
	h := m.anchor
	m.anchor = nil
	m.mu.Unlock()
	if h != nil {
		h.Release()
	}
}

// keep replaces connections that break, until the mapping's life ends or the device is gone.
func (m *mapping) keep() {
	defer close(m.keeperDone)
	for {
		err := attach.Retry(m.life, m.wake, m.restore, func(err error) bool {
			if errors.Is(err, errGone) || errors.Is(err, errMoved) && m.failRequests() == nil {
				return false
			}
			m.set(StateReattaching, err)
			return true
		})
		switch {
		case m.life.Err() != nil:
			return
		case errors.Is(err, errGone):
			m.manager.log.Warn("device is gone", "device", m.path(), "volume", m.record.Volume, "reason", err)
			m.manager.announce(m)
			go m.manager.forget(m) // it waits for this goroutine
			return
		case err != nil:
			m.manager.log.Error("device is fenced", "device", m.path(), "volume", m.record.Volume, "reason", err)
			m.set(StateMoved, err)
			return
		}
		m.update()
		m.set(StateAttached, m.degradation())
		if !waits.Nap(m.life, sizeCheck, m.wake) {
			return
		}
	}
}

// errGone means that the kernel no longer has this mapping's device.
var errGone = errors.New("somebody else disconnected it")

// restore replaces the connections that have ended.
func (m *mapping) restore() error {
	if m.missing() <= 0 {
		return nil
	}
	if m.record.Ioctl {
		return m.broken()
	}
	m.set(StateReattaching, errors.New("connections to the kernel broke"))
	ctx, cancel := context.WithTimeout(m.life, openTimeout)
	defer cancel()
	st, err := m.manager.observer.Connection(m.record.Index)
	if err != nil {
		return err
	}
	if !m.is(st) {
		return errGone
	}
	if _, err := m.open(ctx); err != nil {
		return err
	}
	m.mu.Lock()
	m.size = st.Size
	m.mu.Unlock()
	if err := m.adopt(ctx); err != nil {
		return err
	}
	missing := m.missing()
	if missing <= 0 {
		m.connectedAt = time.Now()
		return nil
	}
	s, err := m.link(ctx, missing)
	if err != nil {
		return err
	}
	defer s.close()
	// If the connections lasted for a whole timeout, the kernel may have dropped them only because they were slow, so
	// the timeout is raised. Connections that broke sooner had another reason.
	if !m.connectedAt.IsZero() && time.Since(m.connectedAt) >= m.kernelTimeout {
		m.kernelTimeout, m.connectedAt = timing.Backoff{First: m.kernelTimeout, Last: max(m.kernelTimeout, maxGiveUp)}.At(1), time.Now()
	}
	// If the kernel has not noticed yet that a connection is gone, it takes no fresh one. The unused connection then
	// ends when s is closed, and the keeper tries again.
	if err := m.callDriver(ctx, func() error { return m.driver().Reconfigure(m.config(s)) }); err != nil {
		return err
	}
	m.connectedAt = time.Now()
	m.mu.Lock()
	m.resent = m.connectedAt.Add(m.record.Timeout + timerSlack)
	m.mu.Unlock()
	m.manager.log.Info("device has fresh connections", "device", m.path(), "volume", m.record.Volume, "connections", missing)
	return nil
}

func (m *mapping) missing() int { return m.record.Connections - int(m.live.Load()) }

// busyError is backend.ErrBusy that names the users of a device.
func busyError(what string, users []string) error {
	if len(users) > 0 {
		what += ": " + strings.Join(users, ", ")
	}
	return fmt.Errorf("%w: %s", backend.ErrBusy, what)
}
