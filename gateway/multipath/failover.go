package multipath

import (
	"context"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/gateway"
)

// A gateway takes a volume when it is free, when its owner hands it over, or when the owner has failed. Silence alone
// does not count as a failure, because a slow owner may still serve its hosts. A command that arrives at a standby
// gateway is not enough either: if it were, two hosts that use different gateways would pull the volume back and forth.
// An owner that is silent towards the MDS is replaced in two cases: a host sends this gateway a command that it can
// neither execute nor forward (Path.Wanted), or the owner still answers on its link to this gateway, which shows that
// it has lost only the MDS.
//
// The MDS of CurveBS does not watch owners, and lists a dead client for 50 s. There, the link shows a failure instead: a
// gateway remembers which units a peer owned when their link broke (peerState.orphans). The peer counts as gone if it
// refuses connections, and otherwise as silent. The gateway takes such a unit only if nobody has opened the volume
// since the link broke, which the epoch shows, and only if the peer served the volume to no client other than units
// (claim.Movable).

// wantedFor is how long a command counts as a sign that a host has turned to this gateway.
const wantedFor = time.Second

// openReason is a reason to open the volume.
type openReason struct {
	// failure describes how the owner has failed. It is "" if the volume is free or is being handed over.
	failure string
	// from is the epoch of the open to replace. If it is 0 and failure is set, take first has the MDS confirm the
	// failure (Gateway.FailOver).
	from backend.Epoch
}

// watch is the state of a path that waits for a chance to open its volume. Only the goroutine of Follow uses it.
type watch struct {
	*Path
	updates <-chan backend.VolumeUpdate
	last    backend.VolumeUpdate
	// attempted is the name of the owner that this gateway last tried, and failed, to replace. That attempt may have
	// raised the epoch, so the next one recognizes the same owner by name instead of by epoch.
	attempted string
}

// seek waits until this gateway has opened the volume, and returns the handle. It returns nil when ctx ends.
func (p *Path) seek(ctx context.Context) (h *gateway.Handle) {
	if ctx.Err() != nil {
		return nil
	}
	updates, stop := p.node.Gateway.Follow(p.opts.ID)
	defer p.releasing.Go(stop) // stop may wait for the MDS
	w := watch{Path: p, updates: updates, last: backend.VolumeUpdate{Volume: p.found}}
	_ = attach.Retry(ctx, nil, func() error {
		c, err := w.awaitOpenReason(ctx)
		if err == nil {
			h, err = p.try(ctx, func(ctx context.Context) (*gateway.Handle, error) { return w.take(ctx, c) })
		}
		if err != nil {
			p.log.Debug("the volume stays where it is", "error", err)
			p.change(func() { p.trying, p.ownerSilent, p.invited = false, false, nil })
		}
		return err
	}, attach.Always)
	return h
}

// awaitOpenReason waits until there is a reason to open the volume and it is this gateway's turn. The gateways take
// turns in an order that differs from volume to volume. So the units of a failed gateway spread over the others, and two
// gateways seldom try to take the same unit at once.
func (w *watch) awaitOpenReason(ctx context.Context) (openReason, error) {
	var turn <-chan time.Time
	for due := false; ; {
		w.mu.Lock()
		invited, leaving := w.invited, w.leaving
		w.mu.Unlock()
		if invited != nil {
			return openReason{from: invited.From}, nil
		}
		others := w.node.claimsOf(w.Path)
		switch c, is := w.currentOpenReason(others); {
		case !is || leaving || others.leaving:
			turn, due = nil, false
		case len(w.updates) == 0 && (due || others.ahead == 0):
			w.free.Store(false)
			return c, nil
		case turn == nil:
			turn = time.After(time.Duration(others.ahead) * w.node.times().Gap)
		}
		select {
		case w.last = <-w.updates:
			w.front.Resized(w.last.Volume.Size)
		case <-turn:
			due = true
		case <-w.woken:
		case <-ctx.Done():
			return openReason{}, ctx.Err()
		}
	}
}

// currentOpenReason returns the reason to open the volume now, if there is one. It also sets Path.ownerSilent while the owner is silent.
func (w *watch) currentOpenReason(others claims) (c openReason, is bool) {
	presence, v := w.last.Presence, w.last.Volume
	fencedCurveBS := w.node.traits.OtherWriters && !w.node.traits.NoEpochs
	orphaned := !others.claimed && others.orphan > 0
	stillCurrent := others.orphan >= v.Epoch || w.attempted != "" && w.attempted == v.Owner
	if fencedCurveBS && orphaned && stillCurrent {
		presence, c.from = others.presence, max(others.orphan, v.Epoch) // on CurveBS, only the link shows a failure
	}
	silent := presence == backend.PresenceSilent
	w.mu.Lock()
	news := w.ownerSilent != silent
	w.ownerSilent, w.owner = silent, v.Owner
	w.mu.Unlock()
	if news {
		w.reroute() // retries the held commands, which call Wanted if they need the owner
	}
	switch wanted := w.wanted.Load(); {
	case w.free.Load() || (w.last.Free || w.reads) && pairing.CheckWhole(v.State) == nil:
		return openReason{}, true
	case presence == backend.PresenceGone:
		c.failure = "its connection broke"
	case silent && others.fresh:
		c.failure = "it reaches this gateway, but not the MDS"
	case silent && wanted != nil && time.Since(*wanted) < wantedFor:
		c.failure = "it is silent, and an initiator has turned to this gateway"
	}
	return c, c.failure != ""
}

func (w *watch) take(ctx context.Context, c openReason) (*gateway.Handle, error) {
	if c.failure != "" && c.from == 0 {
		if err := w.node.Gateway.FailOver(ctx, w.opts.Volume); err != nil {
			return nil, err
		}
	}
	h, err := w.attach(ctx, c.from)
	if err != nil && c.failure != "" {
		w.attempted = w.last.Volume.Owner
	} else if c.failure != "" {
		w.log.Warn("the volume fails over to this gateway", "from", w.last.Volume.Owner, "reason", c.failure)
	}
	return h, err
}
