package multipath

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// move hands a unit over to the first candidate that can serve it. The owner holds new commands, lets the running ones
// end, and closes the volume, so the next open has no writer to fence. An owner whose storage has stalled cannot do
// that, so the next open fences it instead. If the candidate fails after the close, the volume is free, and any gateway
// may take it.
type move struct {
	path      *Path
	ownership *ownership
	to        []candidate
	offer
}

func (m *move) run(ctx context.Context) error {
	p, t := m.path, m.ownership
	if err := m.obstacle(); err != nil {
		return err
	}
	to, err := m.choose()
	if err != nil {
		return err
	}
	m.From = t.epoch()
	if m.Motive != storageStalled {
		err = m.release(ctx)
	} else if p.node.reaches(t.life, m.offer) == nil { // checked last, so that nothing moves when an outage of all gateways has just ended
		err = errors.New("its requests wait, and would at any gateway")
	} else {
		err = cmp.Or(t.life.Err(), m.obstacle())
	}
	if err != nil {
		return err
	}
	p.log.Info("the logical unit moves to another gateway", "to", to.name, "reason", m.Motive)
	_, err = ask[bool](ctx, to.link, offerUnit, m.offer)
	return err
}

// obstacle returns why the unit cannot leave this gateway, or nil.
func (m *move) obstacle() error {
	switch {
	case !m.ownership.handle.Attachment().Movable():
		return errors.New("the volume has other clients at this gateway: stop them")
	case m.Motive != storageStalled && m.path.front.Volatile():
		return errors.New("an initiator has used RESERVE, MODE SELECT, SANITIZE or a removable medium, and a move would undo that: end it at the initiator, or stop the gateway, which resets the unit")
	}
	return nil
}

// choose returns the first candidate that says it can serve the unit.
func (m *move) choose() (candidate, error) {
	err := errors.New("no other gateway is linked to this one and accepts units")
	for _, c := range m.to {
		if _, err = ask[bool](m.ownership.life, c.link, offerUnit, m.offer); err == nil {
			return c, nil
		}
		err = fmt.Errorf("gateway %q cannot take it: %w", c.name, err)
	}
	return candidate{}, err
}

// release holds new commands, waits for the running ones, and ends the ownership.
func (m *move) release(ctx context.Context) error {
	p, t := m.path, m.ownership
	brief, cancel := context.WithTimeout(t.life, p.node.times().Silent)
	defer cancel()
	p.change(func() { p.leaving = t.isLive() })
	if p.order.awaitIdle(brief) != nil {
		return errors.New("its commands take too long")
	} else if err := cmp.Or(t.life.Err(), m.obstacle()); err != nil {
		return err
	}
	t.end(errHandedOver)
	waits.Nap(ctx, p.node.times().Silent, t.released)
	return nil
}

// reaches checks that this gateway gets answers from the MDS and from the copysets of the offered volume.
func (n *Node) reaches(ctx context.Context, o offer) error {
	ctx, cancel := context.WithTimeout(ctx, n.times().Silent)
	defer cancel()
	return n.Gateway.Reaches(ctx, o.Volume, o.Copysets)
}

// serveOffer serves offerUnit. Without o.From, it only checks whether this gateway could serve the unit.
func (n *Node) serveOffer(ctx context.Context, o offer) (bool, error) {
	switch {
	case n.readOnly:
		return false, gateway.ErrReadOnly
	case o.From != 0:
		return true, n.accept(ctx, o)
	case n.Mesh.draining.Load() && o.Motive != storageStalled:
		return false, errors.New("it is being drained")
	case o.Motive == spread && n.units()+2 > o.Units:
		return false, errors.New("it has enough units")
	}
	return true, n.reaches(ctx, o)
}

// accept takes over an offered unit, even one that has no session here. It keeps the unit open for a while, so that the
// other gateways have time to attach their lanes.
func (n *Node) accept(ctx context.Context, o offer) error {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	p, release, err := n.Open(ctx, o.Spec)
	if err != nil {
		return err
	}
	defer n.running.Go(func() {
		defer release()
		_ = p.changed.Until(n.life, func() bool { return p.State() != Moving && p.State() != Opening })
		waits.Sleep(n.life, n.times().Hold)
	})
	p.change(func() {
		if !p.ownership.isLive() {
			p.invited = &o
		}
	})
	p.begin()
	p.reconsider()
	taken := false
	err = p.changed.Until(ctx, func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		taken = p.ownership != nil
		return p.invited == nil
	})
	if err == nil && !taken {
		return errors.New("it could not open the volume")
	}
	return err
}
