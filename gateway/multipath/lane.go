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

// Lane is one session's use of a unit. At the owner, a session of another gateway has a lane too.
type Lane struct {
	path *Path
	host string
	// unit is that of attach.Entrant.
	unit string
	// session is nil, and from is set, if the session is at another gateway.
	session *Session
	from    string
	// hello is what the owner's front end needs to know of the session.
	hello []byte
	// limits are the lane's own, so that a host which gives no memory back takes none from the others.
	limits *volume.Limits
	// proven is the number of the last change here after which the host was seen to use the session.
	proven atomic.Uint64
	// remote is its lane at the owner, or nil.
	remote            atomic.Pointer[remoteLane]
	attaching, closed atomic.Bool
	// permit is never nil, and sought has the rights for which calls wait.
	permit atomic.Pointer[permit]
	sought atomic.Uint32
	// entering says that the gateway is being asked about the lane, and entered that it has once let the host in.
	entering, entered atomic.Bool
	// load counts reads and writes since the owner has last looked, and refusals the writes that were refused as doubtful.
	load, refusals atomic.Uint64
	life           context.Context
	stop           context.CancelFunc

	// running counts its calls in execution. The order guards it.
	running int
}

// remoteLane is a lane at another gateway. It ends with its link, and when that gateway stops serving the unit.
type remoteLane struct {
	routing *routing
	id      uint32
	// attached is the number of the owner's last change before the lane, and proven is Lane.proven in the owner's numbers.
	attached uint64
	proven   atomic.Uint64
}

func (r *remoteLane) detach() {
	if r != nil {
		r.routing.link.Send(&forward.Frame{Kind: detachLane, Lane: r.id}, nil)
	}
}

// Attach adds a lane for a session of this gateway. unit is that of attach.Entrant, and Front.Admit gets hello at the
// owner. Welcome must follow, and Close.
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

func (l *Lane) remoteOn(w *routing) *remoteLane {
	if r := l.remote.Load(); r != nil && r.routing == w {
		return r
	}
	return nil
}

// follow gives the lane its counterpart at the owner, in the background. That happens before any command, since the
// owner goes by its lanes when it looks for the gateways that a host can use.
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

// Sweep ends the held calls whose context has ended.
func (l *Lane) Sweep() { l.path.reroute() }

// Close ends the calls that are held, and those that follow. It does not wait, and may be repeated.
func (l *Lane) Close() {
	l.closed.Store(true)
	l.stop()
	l.remote.Swap(nil).detach()
	l.path.order.remove(l)
	l.path.reroute()
}
