package multipath

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// ownership is one period in which this gateway has the volume of a path open.
type ownership struct {
	handle *gateway.Handle
	// life lasts as long as the ownership. Its cause says why that has ended.
	life context.Context
	end  context.CancelCauseFunc
	// released is closed when handle has been released.
	released chan struct{}
	// active says that the front end has the handle. Path.mu guards this field and all below.
	active bool
	// elsewhere records when each host last had a lane through another gateway.
	elsewhere map[string]time.Time
	// isolated says that this gateway is cut off from the cluster, and refuses those hosts (isolation.go).
	isolated bool
	unitUsage
}

// The causes with which an ownership ends.
var (
	errTaken      = errors.New("another gateway has taken the volume")
	errHandedOver = errors.New("the volume was given to another gateway")
)

func (t *ownership) isLive() bool { return t != nil && t.life.Err() == nil }

// epoch returns the epoch that the storage knows for this open. On CurveBS it can rise while the volume is open.
func (t *ownership) epoch() backend.Epoch {
	return max(t.handle.Epoch(), backend.Epoch(t.handle.Attachment().Stamp()))
}

// Follow serves the unit until ctx ends. It opens the volume once a login or a command asks for that, and opens it again
// whenever it has lost the volume and gets a chance.
func (p *Path) Follow(ctx context.Context, front Front) {
	p.front = front
	defer p.node.register(p)()
	var steering sync.WaitGroup
	defer steering.Wait()
	steering.Go(func() { p.steer(ctx) })
	p.reroute()
	if !waits.Nap(ctx, waits.Forever, p.begun) {
		return
	}
	h := p.Handle()
	if h == nil {
		h = p.openFirst(ctx)
	}
	// All hosts have logged in after Describe. If no other gateway has had the volume since then, none of their writes
	// can be late, and the first write needs no ping.
	untouched := p.reads || h != nil && !p.node.isOther(p.found.Owner) && h.Attachment().Succeeds(p.found.Epoch)
	for failures := 0; h != nil || ctx.Err() == nil; h, untouched = p.seek(ctx), false {
		if h != nil && p.own(ctx, h, untouched) {
			failures = 0
		} else if h != nil {
			waits.Sleep(ctx, retryPause.At(failures))
			failures++
		}
	}
}

// retryPause is the back-off after a failed attempt to activate or to move a unit.
var retryPause = timing.Backoff{First: 250 * time.Millisecond, Last: 8 * time.Second}

// openFirst makes the first attempt to open the volume, unless a peer is known to have it. It returns nil on failure.
func (p *Path) openFirst(ctx context.Context) *gateway.Handle {
	others, err := p.node.claimsOf(p), backend.ErrBusy
	if others.epoch == 0 && !others.leaving {
		var h *gateway.Handle
		if h, err = p.try(ctx, func(ctx context.Context) (*gateway.Handle, error) { return p.attach(ctx, 0) }); err == nil {
			return h
		}
	}
	switch {
	case ctx.Err() != nil:
	case !errors.Is(err, backend.ErrBusy):
		p.log.Warn("the volume of a logical unit cannot be opened yet", "error", err)
	case errors.Is(err, backend.ErrRollingBack) || !p.node.Shared:
		p.log.Warn("the volume is busy: the logical unit is in standby", "reason", err)
	default:
		p.log.Info("another gateway has the volume: commands are forwarded to it if it serves the logical unit", "owner", p.found.Owner)
	}
	p.change(func() {
		p.trying = false
		if len(p.node.allPeers()) > 0 && !IsLasting(err) { // the owner's claim may be on its way
			p.expected = time.Now().Add(p.node.times().Glance)
		}
	})
	return nil
}

// attemptTimeout bounds one attempt to open a volume. A takeover on CurveBS needs more than 3 s.
const attemptTimeout = 15 * time.Second

// try makes one attempt to open the volume. It first announces the attempt, so that this gateway and its peers hold
// commands instead of refusing them.
func (p *Path) try(ctx context.Context, open func(context.Context) (*gateway.Handle, error)) (*gateway.Handle, error) {
	p.change(func() { p.trying = true })
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	if p.released != nil && !waits.Nap(ctx, waits.Forever, p.released) { // an earlier Attach would share the open that has ended
		return nil, ctx.Err()
	}
	h, err := open(ctx)
	p.broken.Store(nil)
	if IsLasting(err) {
		p.broken.Store(&err)
	}
	return h, err
}

// attach opens the volume. If from is not 0, it takes the volume from the open with that epoch, but from no other.
func (p *Path) attach(ctx context.Context, from backend.Epoch) (*gateway.Handle, error) {
	r := attach.Request{Volume: p.opts.Volume, Identity: attach.Identity{Volume: p.opts.ID}, Policy: attach.LocalUnit, Kind: attach.Unit, From: from, HasHost: p.order.has}
	if p.reads {
		r.Policy = attach.Policy{Claim: attach.IfRestored}
	} else if p.node.Shared {
		r.Policy = attach.SharedUnit
	}
	return p.node.Gateway.Attach(ctx, r)
}

// own serves the unit with a handle until the volume leaves or ctx ends. untouched says that no other gateway has had
// the volume since the hosts logged in. own returns false if the unit never became active.
func (p *Path) own(ctx context.Context, h *gateway.Handle, untouched bool) bool {
	t := &ownership{handle: h, released: make(chan struct{}), elsewhere: map[string]time.Time{}}
	p.released = t.released
	t.life, t.end = context.WithCancelCause(ctx)
	p.change(func() {
		t.start(p.invited)
		p.ownership, p.trying, p.ownerSilent, p.invited = t, false, false, nil
		h.SetClients(p.clients)
	})
	release := func() {
		p.releasing.Go(func() {
			h.Release()
			close(t.released)
		})
	}
	err := p.activate(t)
	if err == nil {
		if p.node.Shared && !untouched {
			p.order.inherit()
			p.log.Info("the logical unit is active")
		}
		p.change(func() { t.active = true })
		p.awaitLoss(t)
	}
	t.end(cmp.Or(err, errTaken))
	p.change(func() { p.ownership = nil })
	if err != nil {
		p.log.Debug("the logical unit has not become active", "error", err)
		release()
	} else if ctx.Err() == nil {
		p.deactivate(ctx, t)
		release()
	}
	return err == nil
}

// activate gives the volume to the front end once no earlier owner can write any more. It waits for as long as one of
// the copysets that it needs has no leader.
func (p *Path) activate(t *ownership) (err error) {
	if p.Handle() == t.handle {
		return nil
	}
	if p.node.Shared && !p.reads {
		if err = t.handle.AwaitClaim(t.life); err == nil {
			err = t.handle.ProveOwner(t.life)
		}
	}
	if err == nil {
		p.handle.Store(t.handle)
		err = p.front.Activate(t.life, t.handle)
	}
	if err != nil {
		p.handle.Store(nil)
	}
	return err
}

// awaitLoss returns when the ownership ends or the handle loses its volume. Until then it passes the size of the volume
// on to the front end.
func (p *Path) awaitLoss(t *ownership) {
	for h := t.handle; ; {
		updated := h.Updated()
		p.front.Resized(h.Info().Size)
		if h.IsLost() || !waits.Nap(t.life, waits.Forever, updated) {
			return
		}
	}
}

// deactivate takes the volume from the front end after the ownership has ended. It returns when no command uses the
// handle any more.
func (p *Path) deactivate(ctx context.Context, t *ownership) {
	if context.Cause(t.life) == errTaken {
		p.log.Warn("another gateway has taken the volume: the logical unit is no longer active here")
		t.handle.Attachment().Lose() // fail the requests now: the chunkservers that would refuse them may be unreachable
	}
	p.handle.Store(nil)
	unused := make(chan struct{})
	p.front.Deactivate(func() { close(unused) })
	<-unused
	_ = p.order.awaitIdle(ctx) // no call may still run when the next ownership begins
}
