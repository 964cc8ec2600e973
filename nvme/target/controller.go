package target

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/gateway/stream"
	"github.com/opencurve/curve-nbd/internal/nqn"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/nvme/internal/wire"
)

const (
	// maxQueues bounds the IO queues of a controller, and maxEntries the commands in each.
	maxQueues, maxEntries = 128, 128
	// keepAliveGrace is added to a host's keep-alive timeout, for a machine that is busy.
	keepAliveGrace = time.Second
	// discoveryTimeout is the keep-alive timeout of a discovery controller that has not asked for one.
	discoveryTimeout = 2 * time.Minute
	// attachAgain is the pause after a new namespace could not be opened for a reason that may pass.
	attachAgain = time.Second
	// reconnectGrace is how long the volumes of a host that has hung up without a shutdown stay at this gateway. A
	// standby would otherwise take them each time that the host reconnects after a timeout.
	reconnectGrace = 2 * time.Second
)

// controller is one association of a host with a subsystem.
type controller struct {
	subsystem, host string
	hostID          [16]byte
	session         multipath.Session
	// promised is the number of connections that are reserved for the controller at its listener. The lock of the
	// reservations in places.go guards it.
	promised int
	server   *Server
	admin    *queue
	id       uint16
	// serial is higher in later controllers.
	serial uint64
	// user is the name of the user as which the host has last authenticated, or "".
	user     atomic.Pointer[string]
	since    time.Time
	attached attachments
	events   events
	traffic  traffic
	// changed wakes the goroutine that follows the registry.
	changed chan struct{}
	// running counts all goroutines that use namespaces.
	running sync.WaitGroup

	// The reader of the admin queue owns these fields.
	config    uint32
	unflushed bool // the flush for a shutdown has failed
	keepAlive time.Duration
	expiry    *time.Timer
	features  map[byte]uint32
	discovery discoveryLog

	mu      sync.Mutex // guards all below
	enabled bool
	granted uint16
	// queues has the IO queues by id. One that has ended stays until its id is used again.
	queues map[uint16]*queue
}

func newController(q *queue, r wire.Connect) *controller {
	c := &controller{
		subsystem: r.Subsystem, host: r.Host, hostID: r.HostID,
		server: q.server, admin: q, since: time.Now(), changed: make(chan struct{}, 1), granted: maxQueues, queues: map[uint16]*queue{},
		keepAlive: time.Duration(r.KeepAliveMillis) * time.Millisecond, features: defaultFeatures(),
	}
	c.attached.controller, c.session.Host, c.session.Ping, c.session.Cut = c, r.Host, c.events.ping, q.Cut
	c.user.Store(new(""))
	q.server.controllers.number(c)
	return c
}

func (c *controller) isDiscovery() bool { return c.subsystem == nqn.DiscoveryName }

// start opens the namespaces of a controller whose host is admitted. The caller must call end later, even after an
// error.
func (c *controller) start(ctx context.Context) error {
	if added := c.server.controllers.add(c); c.isDiscovery() {
		return nil // it needs its entry only for events
	} else if !added {
		return fmt.Errorf("the subsystem has %d controllers at this gateway: use a further gateway", idsPerGroup)
	} else if c.server.connReservations.promise(c, 1) == 0 {
		return fmt.Errorf("%w: other controllers were granted all connections at this address; serve --max-connections allows no more", stream.ErrFull)
	}
	if err := c.attached.update(ctx); err != nil {
		return err
	}
	c.events.forget()
	c.running.Go(c.followRegistry)
	return nil
}

// subsystemChanged does not wait, and ends the controller at once if its host is no longer allowed.
func (c *controller) subsystemChanged() {
	if _, err := c.attached.wanted(); err != nil {
		c.cut(stream.CutOff(err.Error()))
	}
	waits.Wake(c.changed)
}

func (c *controller) followRegistry() {
	ctx := c.admin.Context()
	for range waits.Each(ctx, c.changed) {
		for c.attached.update(ctx) != nil && waits.Sleep(ctx, attachAgain) {
		}
	}
}

// setExpiry restarts or stops the keep-alive timer. The timer is stopped while the gateway serves an admin command,
// because the host's Keep Alive then waits in the socket.
func (c *controller) setExpiry(runs bool) {
	timeout := c.keepAlive
	if timeout == 0 && c.isDiscovery() {
		timeout = discoveryTimeout
	}
	runs = runs && timeout > 0
	switch {
	case runs && c.expiry == nil:
		c.expiry = time.AfterFunc(timeout+keepAliveGrace, func() { c.cut(stream.CutOff("its keep-alive timeout has expired")) })
	case runs:
		c.expiry.Reset(timeout + keepAliveGrace)
	case c.expiry != nil:
		c.expiry.Stop()
	}
}

// join adds an IO queue, which must later call running.Done. The queue may reuse the id of an earlier one only after
// that one's last command has ended, so no old write can land after the host's retry of it.
func (c *controller) join(q *queue) error {
	c.mu.Lock()
	old := c.queues[q.id]
	c.mu.Unlock()
	if old != nil { // the host may just have closed it
		waits.Nap(q.Context(), refreshTimeout, old.Ended())
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.admin.Context().Err() != nil:
		return errNoController
	case q.id > c.granted || c.isDiscovery():
		return refuse(wire.ConnectInvalid, wire.WrongQueue, "the controller has no queue %d", q.id)
	case !c.enabled || c.queues[q.id] != old || old != nil && old.Context().Err() == nil:
		return refuse(wire.OutOfSequence, 0, "queue %d is connected already, or its controller is not enabled", q.id)
	case old != nil && !waits.IsClosed(old.Ended()):
		return fmt.Errorf("the earlier queue %d still has commands in execution", q.id)
	}
	c.queues[q.id] = q
	c.running.Add(1)
	return nil
}

// setEnabled lets IO queues connect, or closes them.
func (c *controller) setEnabled(enabled bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.enabled = enabled
	if !enabled {
		for _, q := range c.queues {
			q.Fail(nil)
		}
	}
}

// grant answers the host's request for a number of IO queues. It fails once an IO queue has connected.
func (c *controller) grant(wish int) (granted int, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.queues) == 0 {
		c.granted = uint16(c.server.connReservations.promise(c, wish))
	}
	return int(c.granted), len(c.queues) == 0
}

// cut closes all connections of the controller.
func (c *controller) cut(cause error) {
	c.admin.Fail(cause)
	c.setEnabled(false)
}

// end waits for the controller's last command, and releases its namespaces.
func (c *controller) end(hungUp bool) {
	c.cut(nil)
	c.setExpiry(false)
	c.events.dropRequests()
	if c.config&configShutdown != 0 {
		c.session.Logout()
	}
	for _, a := range c.attached.all() {
		a.lane.Close()
	}
	c.running.Wait()
	c.server.connReservations.promise(c, 0)
	c.server.controllers.remove(c)
	if hungUp && c.config&configShutdown == 0 && c.server.opts.Shared != nil && len(c.attached.all()) > 0 {
		waits.Sleep(c.server.life, reconnectGrace)
	}
	c.attached.close()
}
