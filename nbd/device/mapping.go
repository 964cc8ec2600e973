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

// mapping is one device. Its keeper goroutine replaces connections that break.
type mapping struct {
	manager *Manager
	// record changes only under both locks: see amend. Once the keeper runs, only its identity and stamp do,
	// and what an earlier version has left out of it.
	record record
	// gateway has the volume. It is nil until the record's Store is open.
	gateway atomic.Pointer[gateway.Gateway]

	// live is the number of connections that are served.
	live     atomic.Int64
	siblings nbd.Siblings
	// handed are sockets that another gateway has served; the keeper serves them on.
	handed []*os.File
	// giveUp is how long the kernel lets a request take before it gives up one of
	// several connections, and fresh since when these were there; the keeper's.
	giveUp time.Duration
	fresh  time.Time
	// updating is set while update is at work.
	updating atomic.Bool
	// unmapping has a token while an Unmap without force is at work.
	unmapping chan struct{}
	// wake has a token when the keeper should look.
	wake chan struct{}
	// life ends when the keeper is to stop; kept is closed when it has.
	life context.Context
	stop context.CancelFunc
	kept chan struct{}

	mu      sync.Mutex // guards all below
	anchor  *gateway.Handle
	links   []*nbd.Attachment // those that are served
	state   string
	problem string // why it is not attached, in words
	size    int64  // the device's
	thread  int64  // that has it, when attached by ioctl
	late    error  // why the last update failed
	// changed is when it got its state.
	changed time.Time
	// resent is when the kernel will have sent again all requests that were lost with the last broken connection.
	resent time.Time
}

func newMapping(m *Manager, r record, state string) *mapping {
	d := &mapping{manager: m, record: r, state: state, changed: time.Now(), giveUp: r.Timeout, wake: make(chan struct{}, 1), kept: make(chan struct{})}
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
		Timeout: m.giveUp, DeadTimeout: m.record.Reattach,
		Backend: m.record.Backend, Sockets: s.ends, NoTrim: m.gateway.Load().Traits().NoTrim,
	}
	if m.waitsForOnly() {
		c.Timeout = 0
	}
	return c
}

// waitsForOnly says that the kernel can be set to wait for a slow connection.
func (m *mapping) waitsForOnly() bool {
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

// identify notes which volume a new device has, as another may get its name.
func (m *mapping) identify(ctx context.Context, h *gateway.Handle) error {
	if m.record.Identity != "" {
		return nil
	}
	identity, err := h.Identity(ctx)
	if err == nil {
		m.manager.amend(m, func(r *record) { r.Identity = identity })
	} else if errors.Is(err, backend.ErrReadOnly) { // a copy of old that has none, and cannot be given one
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
	defer close(m.kept)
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
		m.set(StateAttached, m.reduced())
		if !waits.Nap(m.life, sizeCheck, m.wake) {
			return
		}
	}
}

// errGone: the kernel has no such device of ours any more.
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
		m.fresh = time.Now()
		return nil
	}
	s, err := m.link(ctx, missing)
	if err != nil {
		return err
	}
	defer s.close()
	// The kernel may have given up connections that were only slow: then requests get more
	// time. Connections that broke earlier than that had another reason.
	if !m.fresh.IsZero() && time.Since(m.fresh) >= m.giveUp {
		m.giveUp, m.fresh = timing.Backoff{First: m.giveUp, Last: max(m.giveUp, maxGiveUp)}.At(1), time.Now()
	}
	// The kernel may not have noticed yet that a connection is gone, and then takes no fresh
	// one. That one ends when it is closed here, and the keeper tries again.
	if err := m.ask(ctx, func() error { return m.driver().Reconfigure(m.config(s)) }); err != nil {
		return err
	}
	m.fresh = time.Now()
	m.mu.Lock()
	m.resent = m.fresh.Add(m.record.Timeout + timerSlack)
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
