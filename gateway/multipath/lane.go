package multipath

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/multipath/forward"
	"github.com/opencurve/curve-nbd/volume"
)

// Lane is one session's use of a unit. A session at another gateway also has a lane at the owner. The fields are
// constant or atomic, except for running.
type Lane struct {
	path *Path
	host string
	// unit is attach.Applicant.Unit: the target and the number under which the host has the volume.
	unit string
	// session is nil if the session is at another gateway.
	session *Session
	// from names that other gateway. It is "" for a session at this one.
	from string
	// hello describes the session to the owner's front end; see Front.Admit.
	hello []byte
	// limits bounds the memory of this lane alone, so that a host that stops reading replies cannot starve other hosts.
	limits *volume.Limits
	// proven is a change number of this gateway's order. The host was seen to use the session after that change, so the
	// lane's writes cannot be late with respect to it or to earlier ones. It only grows.
	proven atomic.Uint64
	// remote is the lane's counterpart at the owner, or nil.
	remote atomic.Pointer[remoteLane]
	// attaching says that follow is requesting that counterpart, and closed that the lane was closed.
	attaching, closed atomic.Bool
	// permit says what the lane may do. It is never nil.
	permit atomic.Pointer[permit]
	// sought is the set of access levels for which calls wait.
	sought atomic.Uint32
	// entering says that a request for a permit is under way, and entered that one has succeeded at some time.
	entering, entered atomic.Bool
	// load counts the reads and writes of the present loadPeriod. refusals counts the writes that were refused as
	// Doubtful.
	load, refusals atomic.Uint64
	// life ends when the lane is closed.
	life context.Context
	stop context.CancelFunc

	// running counts the lane's calls in order.running. order.mu guards it.
	running int
}

// remoteLane refers to a lane at the owner. That lane ends with its link, and when the owner stops serving the unit.
type remoteLane struct {
	routing *routing
	id      uint32
	// attached is the owner's change number at the time when the lane was attached.
	attached uint64
	// proven is like Lane.proven, but in the owner's change numbers. Each forwarded command carries it.
	proven atomic.Uint64
}

func (r *remoteLane) detach() {
	if r != nil {
		r.routing.link.Send(&forward.Frame{Kind: detachLane, Lane: r.id}, nil)
	}
}

// Attach adds a lane for a session at this gateway. unit is attach.Applicant.Unit, and hello is passed to Front.Admit at
// the owner. The caller must then pass the lane to Welcome, and finally Close it.
func (p *Path) Attach(s *Session, unit string, hello []byte) *Lane {
	l := p.addLane(&Lane{host: s.Host, unit: unit, session: s, hello: hello})
	s.noteLane(l)
	p.reroute()
	return l
}

func (p *Path) addLane(l *Lane) *Lane {
	l.path, l.limits = p, gateway.ClientLimits()
	l.life, l.stop = context.WithCancel(context.Background())
	l.permit.Store(new(permit))
	p.order.add(l)
	return l
}

// remoteOn returns the lane's counterpart at the owner if that was attached under w, and otherwise nil.
func (l *Lane) remoteOn(w *routing) *remoteLane {
	if r := l.remote.Load(); r != nil && r.routing == w {
		return r
	}
	return nil
}

// follow attaches a counterpart of the lane at the owner in the background, and detaches one from an earlier routing. It
// does not wait for a first command, because the owner learns from its lanes which gateways a host can use.
func (l *Lane) follow(w *routing, background *sync.WaitGroup) {
	if l.session == nil || l.remoteOn(w) != nil || l.attaching.Load() {
		return
	}
	l.remote.Swap(nil).detach()
	if w.State != Forwarding {
		return
	}
	l.attaching.Store(true)
	background.Go(func() {
		p := l.path
		_ = attach.Retry(l.life, w.over, func() error { return l.attachTo(w) }, func(error) bool { return p.routing.Load() == w })
		l.attaching.Store(false)
		if l.closed.Load() {
			l.remote.Swap(nil).detach()
		}
		p.reroute()
		p.changed.Wake()
	})
}

func (l *Lane) attachTo(w *routing) error {
	got, err := ask[laneGrant](w.link.Context(), w.link, attachLane, laneRequest{l.path.opts.ID, l.host, l.unit, l.hello})
	if err == nil {
		l.remote.Store(&remoteLane{routing: w, id: got.Lane, attached: got.Stamp})
	}
	return err
}

// TryBuffer returns memory for n bytes of a command, or nil where Buffer would wait.
func (l *Lane) TryBuffer(n int64) *gateway.Buffer { return l.path.memory().TryBufferFor(l.limits, n) }

// Buffer waits for memory for n bytes of a command.
func (l *Lane) Buffer(ctx context.Context, n int64) (*gateway.Buffer, error) {
	return l.path.memory().BufferFor(ctx, l.limits, n)
}

// PrepareRead is that of gateway.Handle. It does nothing while another gateway executes the commands.
func (l *Lane) PrepareRead(b *gateway.Buffer, off, n int64) {
	if h := l.path.Handle(); h != nil {
		h.PrepareRead(b, off, n)
	}
}

// Sweep makes the path end the held calls whose context has ended. It does not block.
func (l *Lane) Sweep() { l.path.reroute() }

// Close ends the lane's held calls, and all later ones, as Detached. It does not wait, and may be called repeatedly.
func (l *Lane) Close() {
	l.closed.Store(true)
	l.stop()
	l.remote.Swap(nil).detach()
	l.path.order.remove(l)
	l.path.reroute()
}
