package multipath

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/multipath/forward"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// RemoteSession is the owner's side of a lane whose session is at another gateway.
type RemoteSession interface {
	// Command decodes a command that Command.Encode has described. It must not keep head. The command reports its
	// completion to call.
	Command(call *Call, head []byte, out, in [][]byte) (ForwardedCommand, error)
	// Close ends the session's commands, and returns when the unit may be closed.
	Close()
}

// ForwardedCommand is a forwarded command at the owner.
type ForwardedCommand interface {
	executor
	// Result appends the outcome of a complete command to b, and returns the length n of the reply's data.
	Result(b []byte) (result []byte, n int64)
	// Free is called last.
	Free()
}

// peerConn is the server's side of a link that another gateway has dialled.
type peerConn struct {
	node    *Node
	name    string
	link    *forward.Link
	running sync.WaitGroup

	mu       sync.Mutex // guards all below
	lanes    map[uint32]*inboundLane
	lastLane uint32
}

// inboundLane is the owner's lane for a session at another gateway.
type inboundLane struct {
	*Lane
	session RemoteSession
	// calls counts the lane's forwarded commands whose replies have not been sent yet.
	calls atomic.Int64
}

// serve reads requests until the link ends. It never waits for a unit or for memory, so a stalled unit does not delay
// the others.
func (v *peerConn) serve() {
	defer v.running.Wait()
	defer context.AfterFunc(v.node.life, func() { v.link.Close(backend.ErrClosed) })()
	waits.Wake(v.node.Portals.outdated) // the peer may be new, so read the portal records again
	var err error
	for err == nil {
		var f forward.Frame
		if f, err = v.link.Receive(); err == nil && f.Kind == runCommand {
			err = v.command(&f)
		} else if err == nil {
			err = v.request(f)
		}
	}
	v.link.Close(err)
}

func (v *peerConn) lane(id uint32) *inboundLane {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.lanes[id]
}

func (v *peerConn) request(f forward.Frame) error {
	data, err := v.link.ReadAll(&f)
	if err != nil {
		return err
	}
	switch n := v.node; f.Kind {
	case detachLane:
		if l := v.lane(f.Lane); l != nil {
			l.Close()
		}
	case askStatus:
		v.running.Go(func() { answer(v.link, f.ID, data, n.status) })
	case attachLane:
		v.running.Go(func() { answer(v.link, f.ID, data, v.attach) })
	case askSize:
		v.running.Go(func() { answer(v.link, f.ID, data, n.size) })
	case offerUnit:
		v.running.Go(func() { answer(v.link, f.ID, data, n.serveOffer) })
	case logoutLane:
		v.running.Go(func() { answer(v.link, f.ID, data, v.logout) })
	case drainGateway:
		answer(v.link, f.ID, data, n.Mesh.drain)
	default:
		v.link.Send(&forward.Frame{ID: f.ID, Outcome: declined}, nil)
	}
	return nil
}

func (n *Node) size(ctx context.Context, id backend.VolumeID) (int64, error) {
	_, t, err := n.serving(id)
	if err != nil {
		return 0, err
	}
	return t.handle.Attachment().Size(ctx), nil
}

// attach serves attachLane. The new lane lasts until it is detached, the link ends, or this gateway stops owning the
// unit.
func (v *peerConn) attach(ctx context.Context, r laneRequest) (laneGrant, error) {
	p, t, err := v.node.serving(r.Volume)
	if err != nil {
		return laneGrant{}, err
	}
	held, release, err := v.node.Open(ctx, p.opts.Spec)
	if err != nil {
		return laneGrant{}, err
	} else if held != p { // the last session of p has just left, and Open has made a new path
		release()
		return laneGrant{}, errNotServed
	}
	l := &inboundLane{Lane: p.addLane(&Lane{host: r.Host, unit: r.Unit, from: v.name})}
	if l.session, err = p.front.Admit(l.life, r.Hello); err != nil {
		l.Close()
		release()
		return laneGrant{}, err
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.lastLane++
	id := v.lastLane
	v.lanes[id] = l
	v.running.Go(func() {
		defer release()
		defer context.AfterFunc(t.life, l.Close)()
		waits.Nap(ctx, waits.Forever, l.life.Done())
		l.Close()
		l.session.Close()
		v.mu.Lock()
		defer v.mu.Unlock()
		delete(v.lanes, id)
	})
	return laneGrant{id, p.order.lastChange()}, nil
}

// forwardedCall is a forwarded command with its memory.
type forwardedCall struct {
	Call
	conn     *peerConn
	on       *inboundLane
	id       uint64
	command  ForwardedCommand
	data     [][]byte
	buffers  []*gateway.Buffer
	reserved int64
}

var forwardedCalls = sync.Pool{New: func() any { return new(forwardedCall) }}

func (v *peerConn) command(f *forward.Frame) error {
	if f.Len > 0 && f.Room > 0 {
		return fmt.Errorf("%w: its command moves data both ways", forward.ErrMalformed)
	}
	l := v.lane(f.Lane)
	if l == nil {
		return v.decline(f, notHere)
	}
	x := forwardedCalls.Get().(*forwardedCall)
	x.conn, x.on, x.id = v, l, f.ID
	if !x.allocate(f.Len+f.Room, l.calls.Add(1) == 1) {
		x.Sent()
		return v.decline(f, noMemory)
	}
	out, in := x.data, x.data[:0]
	if f.Room > 0 {
		out, in = in, out
	}
	x.Begin(context.Background(), l.Lane, nil)
	x.forwarded = x
	err := v.link.ReadData(f, out)
	if err == nil {
		x.command, err = l.session.Command(&x.Call, f.Head, out, in)
	}
	if err != nil {
		x.Sent()
		return err
	}
	raise(&l.proven, f.ChangeNumber)
	x.Route()
	return nil
}

func (v *peerConn) decline(f *forward.Frame, why forward.Outcome) error {
	defer v.link.Send(&forward.Frame{ID: f.ID, Outcome: why}, nil)
	return v.link.ReadData(f, nil)
}

// maxReserve is how many bytes all forwarded commands together may allocate outside the gateway's buffers. A command
// may use this reserve only if it is the only one on its lane. With no reserve, a command larger than its lane's share
// of the buffers would be declined for ever.
const maxReserve = 16 << 20

// allocate gets n bytes for the command without waiting, and reports whether it has succeeded. For n == 0 it gets an
// empty buffer, which still counts against the limits. alone says that the lane has no other command, so this one may
// use the reserve. The caller must call releaseMemory even after a failure.
func (x *forwardedCall) allocate(n int64, alone bool) bool {
	for {
		part := min(n, gateway.MaxBuffer)
		b := x.on.TryBuffer(part)
		if b == nil {
			break
		}
		x.buffers = append(x.buffers, b)
		if part > 0 {
			x.data = append(x.data, b.Data[:part])
		}
		n -= part
		if n == 0 {
			return true
		}
	}
	x.reserved = n
	if x.conn.node.Mesh.reserved.Add(n) > maxReserve || !alone {
		return false
	}
	x.data = slices.AppendSeq(x.data, slices.Chunk(make([]byte, n), gateway.MaxBuffer))
	return true
}

func (x *forwardedCall) finish(o Outcome) {
	f := forward.Frame{ID: x.id, Outcome: notHere, Data: x.data}
	switch o {
	case Done:
		x.head, f.Len = x.command.Result(x.head[:0])
		f.Outcome, f.Head = served, x.head
	case Doubtful:
		f.Outcome, f.ChangeNumber = inDoubt, x.lane.path.order.lastChange()
	}
	link := x.conn.link
	if f.Len == 0 { // release early: the next write may arrive before the link calls Sent
		x.releaseMemory()
	}
	link.Send(&f, x)
}

func (x *forwardedCall) releaseMemory() {
	for _, b := range x.buffers {
		b.Release()
	}
	if x.reserved > 0 {
		x.conn.node.Mesh.reserved.Add(-x.reserved)
	}
	clear(x.buffers)
	clear(x.data)
	x.buffers, x.data, x.reserved = x.buffers[:0], x.data[:0], 0
}

// Sent implements forward.Lender.
func (x *forwardedCall) Sent() {
	x.releaseMemory()
	if x.command != nil {
		x.command.Free()
	}
	x.on.calls.Add(-1)
	x.conn, x.on, x.command = nil, nil, nil
	forwardedCalls.Put(x)
}
