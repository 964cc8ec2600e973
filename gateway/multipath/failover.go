package multipath

import (
	"context"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/gateway"
)

// A gateway takes a volume when it is free, when its owner asks for that, or when the owner has failed. Silence alone is no
// failure, since an owner that is slow may still serve its hosts. A host's wish alone is none either, or two hosts with
// different paths would pass the volume back and forth.

// wantedFor is how long a command counts as a sign that a host has turned to this gateway.
const wantedFor = time.Second

// openReason is a reason to open the volume.
type openReason struct {
	// failure says what has happened to the owner, and is "" if the volume is free or offered.
	failure string
	// from is the epoch of the open to replace. Without it, the MDS must confirm the failure.
	from backend.Epoch
}

// watch is what a path without the volume knows of it.
type watch struct {
	*Path
	updates <-chan backend.VolumeUpdate
	last    backend.VolumeUpdate
	// attempted is the owner from which an attempt has failed to take the volume. That attempt may have raised the epoch.
	attempted string
}

// seek returns the volume once this gateway has got it, or nil when ctx ends.
func (p *Path) seek(ctx context.Context) (h *gateway.Handle) {
	if ctx.Err() != nil {
		return nil
	}
	updates, stop := p.node.Gateway.Follow(p.opts.ID)
	defer p.releasing.Go(stop) // it may wait for the MDS
	w := watch{Path: p, updates: updates, last: backend.VolumeUpdate{Volume: p.found}}
	_ = attach.Retry(ctx, nil, func() error {
		c, err := w.awaitOpenReason(ctx)
		if err == nil {
			h, err = p.try(ctx, func(ctx context.Context) (*gateway.Handle, error) { return w.take(ctx, c) })
		}
		if err != nil {
			p.log.Debug("the volume stays where it is", "error", err)
			p.change(func() { p.trying, p.offered, p.invited = false, false, nil })
		}
		return err
	}, attach.Always)
	return h
}

// awaitOpenReason lets the gateways go one after the other, in an order that differs from volume to volume. So the units of
// a gateway that has failed spread over the others, and two of them seldom take one over at once.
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
		switch c, is := w.judge(others); {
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

// judge returns the chance that there is now. It offers the path to hosts while the owner is silent.
func (w *watch) judge(others claims) (c openReason, is bool) {
	presence, v := w.last.Presence, w.last.Volume
	if t := w.node.traits; t.OtherWriters && !t.NoEpochs && !others.claimed && others.orphan > 0 && (others.orphan >= v.Epoch || w.attempted != "" && w.attempted == v.Owner) {
		presence, c.from = others.presence, max(others.orphan, v.Epoch) // the MDS of CurveBS watches nobody, so the link is the witness
	}
	silent := presence == backend.PresenceSilent
	w.mu.Lock()
	news := w.offered != silent
	w.offered, w.owner = silent, v.Owner
	w.mu.Unlock()
	if news {
		w.reroute() // held commands then report that they want the volume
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
