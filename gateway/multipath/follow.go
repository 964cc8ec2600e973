package multipath

import (
	"context"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/attach"
)

// A standby takes the volume when it is free, when its owner is gone, or when the owner is silent and an initiator has
// turned to the standby. Silence alone is not enough, since an owner that is slow or has lost the MDS may still serve.
// An initiator alone is not enough either, or two hosts with different paths would pass the volume back and forth.

// wantedFor is how long a request to the standby counts as a sign that an initiator has turned to it.
const wantedFor = time.Second

// Follow moves the path between active and standby until ctx ends.
func (p *Path) Follow(ctx context.Context, front Front) {
	for ctx.Err() == nil {
		if h := p.Handle(); h == nil {
			p.standBy(ctx, front)
		} else if p.awaitLoss(ctx, h, front) {
			p.handle.Store(nil)
			p.opts.Logger.Warn("another gateway has taken the volume: the logical unit is in standby")
			front.Deactivate(func() { go h.Release() })
		}
	}
}

// awaitLoss follows the size of the volume while the path is active. It returns false if ctx has ended.
func (p *Path) awaitLoss(ctx context.Context, h *gateway.Handle, front Front) bool {
	for {
		updated := h.Updated()
		if h.IsLost() {
			return true
		}
		front.Resized(h.Info().Size)
		select {
		case <-updated:
		case <-p.lost:
			return true
		case <-ctx.Done():
			return false
		}
	}
}

// standBy returns when the path is active, or ctx has ended.
func (p *Path) standBy(ctx context.Context, front Front) {
	updates, stop := p.opts.Gateway.Follow(p.opts.ID)
	defer stop()
	defer front.Offer(false)
	w := watch{path: p, front: front, updates: updates}
	_ = attach.Retry(ctx, nil, func() error {
		free, err := w.awaitChance(ctx)
		if err == nil && !((free || p.failOver(ctx, w.last)) && p.activate(ctx, front)) {
			front.Offer(false)
			return backend.ErrBusy
		}
		return err
	}, attach.Always)
}

// watch is what a path in standby knows of its volume and its initiators.
type watch struct {
	path    *Path
	front   Front
	updates <-chan backend.VolumeUpdate
	last    backend.VolumeUpdate
	wanted  time.Time
}

// awaitChance returns when the volume is free, or may be taken from an owner that has failed.
func (w *watch) awaitChance(ctx context.Context) (free bool, err error) {
	for {
		if len(w.updates) == 0 {
			free = w.last.Free && w.last.Volume.State != backend.VolumeRollingBack
			silent := w.last.Presence == backend.PresenceSilent
			if free || w.last.Presence == backend.PresenceGone || silent && time.Since(w.wanted) < wantedFor {
				return free, nil
			}
			w.front.Offer(silent)
		}
		select {
		case w.last = <-w.updates:
			w.front.Resized(w.last.Volume.Size)
		case <-w.path.free:
			return true, nil
		case <-w.path.wanted:
			w.wanted = time.Now()
		case <-ctx.Done():
			return false, ctx.Err()
		}
	}
}

// failOver gets the lease from an owner that has failed. The MDS refuses if it has heard the owner again.
func (p *Path) failOver(ctx context.Context, last backend.VolumeUpdate) bool {
	if err := p.opts.Gateway.FailOver(ctx, p.opts.Volume); err != nil {
		p.opts.Logger.Debug("no failover", "error", err)
		return false
	}
	reason := "its connection to the MDS broke"
	if last.Presence == backend.PresenceSilent {
		reason = "it is silent, and an initiator has turned to this gateway"
	}
	p.opts.Logger.Warn("the volume fails over to this gateway", "from", last.Volume.Owner, "reason", reason)
	return true
}

// activate opens the volume for a path in standby, and returns false if that is not possible.
func (p *Path) activate(ctx context.Context, front Front) bool {
	forget(p.lost) // it was about an earlier open
	h, err := p.openVolume(ctx)
	if err != nil {
		return false
	}
	p.mu.Lock()
	p.handle.Store(h)
	h.SetClients(p.clients)
	p.mu.Unlock()
	if err := front.Activate(ctx, h); err != nil {
		p.Close()
		return false
	}
	forget(p.wanted)
	p.opts.Logger.Info("the logical unit is active")
	return true
}

func forget(signal chan struct{}) {
	select {
	case <-signal:
	default:
	}
}
