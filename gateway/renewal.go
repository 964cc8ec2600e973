package gateway

import (
	"context"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	// renewEvery is the interval of lease renewals, well below the lease time. Updates of a volume come with the
	// answers, so it also bounds their delay.
	renewEvery = time.Second
)

// renewal runs a goroutine that renews opens at Meta, for as long as it has users. The answers carry updates for
// exports and followers: a new size, new limits or a new owner. IO never depends on it.
type renewal struct {
	gateway *Gateway
	run     func(context.Context)

	// Guarded by gateway.mu:
	followers []*follower
	users     int // open exports and followers
	cancel    context.CancelFunc
	ended     chan struct{}
}

// renewed is an export or a follower.
type renewed interface {
	state() backend.Open
	// update applies Meta's answer u to the Open that state had returned.
	update(of backend.Open, u backend.VolumeUpdate)
}

// begin counts a user, and starts the goroutine for the first. end undoes that. The caller of both holds gateway.mu.
// The function that end returns waits for the goroutine to stop, and must be called without the lock.
func (r *renewal) begin() {
	r.users++
	if r.users > 1 {
		return
	}
	var ctx context.Context
	ctx, r.cancel = context.WithCancel(context.Background())
	r.ended = make(chan struct{})
	go func(ended chan struct{}) {
		defer close(ended)
		r.run(ctx)
	}(r.ended)
}

func (r *renewal) end() (wait func()) {
	r.users--
	if r.users > 0 {
		return func() {}
	}
	r.cancel()
	ended := r.ended
	return func() { <-ended }
}

// renewLeases renews the opens of all exports once a second, in one call.
func (g *Gateway) renewLeases(ctx context.Context) {
	defer g.reach.unreached.Store(nil)
	var failingSince time.Time
	for range waits.Ticks(ctx, renewEvery) {
		began := time.Now()
		g.reach.check(ctx, g.traits.Reach)
		err := g.renew(ctx, g.toRenew())
		switch {
		case ctx.Err() != nil:
			return
		case err != nil && failingSince.IsZero():
			failingSince = began
			effect := "IO goes on"
			if g.traits.WritesNeedMDS {
				effect = "writes will wait if that lasts"
			}
			g.log.Warn("the MDS does not hear that this gateway lives; "+effect, "error", err)
		case err == nil && !failingSince.IsZero():
			g.log.Info("the MDS hears this gateway again", "after", time.Since(failingSince).Round(time.Millisecond))
			failingSince = time.Time{}
		}
	}
}

// toRenew returns all exports and all followers.
func (g *Gateway) toRenew() []renewed {
	var all []renewed
	for _, e := range g.openExports() {
		all = append(all, e)
	}
	return append(all, g.renewal.following()...)
}

func (r *renewal) following() (all []renewed) {
	r.gateway.mu.Lock()
	defer r.gateway.mu.Unlock()
	for _, f := range r.followers {
		all = append(all, f)
	}
	return all
}

// renew renews some exports and followers in one call, and applies the updates.
func (g *Gateway) renew(ctx context.Context, some []renewed) error {
	ctx, cancel := context.WithTimeout(ctx, g.times().Renew)
	defer cancel()
	opens := make([]backend.Open, len(some))
	for i, r := range some {
		opens[i] = r.state()
		if !opens[i].Follows {
			opens[i].Stalls = append(opens[i].Stalls, g.reach.list()...)
		}
	}
	began := time.Now()
	updates, err := g.meta.Renew(ctx, opens)
	g.metaWatch.note(began, err)
	for _, u := range updates {
		some[u.Open].update(opens[u.Open], u)
	}
	return err
}

// RenewNow renews the export of a volume at once, if this gateway has one, so that it learns what has changed in Meta.
func (g *Gateway) RenewNow(ctx context.Context, name string) error {
	e, err := g.stableExport(ctx, name)
	if e == nil {
		return err
	}
	return g.renew(ctx, []renewed{e})
}

func (e *export) state() backend.Open {
	v := e.volume()
	v.SetMultipath(e.isMultipath())
	open := v.State()
	open.Disk = !open.Follows && e.anyAttached(func(a *attachment) bool { return a.Pins })
	return open
}

// update applies an update, unless it is for an earlier open.
func (e *export) update(of backend.Open, u backend.VolumeUpdate) {
	v := e.volume()
	if v.Epoch() != of.Epoch || v.State().Follows != of.Follows {
		return
	}
	if u.Volume.Size > v.Size() {
		e.gateway.log.Info("volume was resized elsewhere", "volume", e.name, "size", u.Volume.Size)
		v.SetInfo(u.Volume) // even if the open is lost, because only a request causes its replacement
		e.gateway.roll.changed(e.id)
	}
	if of.Follows || u.Lost && !u.Resume {
		e.mu.Lock()
		e.owner, e.missing = u.Volume.Owner, nil
		if u.Volume.Name != e.name || u.Volume.State == backend.VolumeRecycled {
			e.missing = backend.ErrNotFound
		}
		e.mu.Unlock()
	}
	v.ApplyUpdate(u)
	e.noteLoss()
	e.notifyUpdated()
}

// noteDisk tells the MDS that the export is a disk: a kernel device or an iSCSI unit. A write
// through another gateway must not take its volume over, since a file system may be mounted on
// it. A disk that joins multipath clients tells the MDS again, as it needs the whole lease.
func (e *export) noteDisk(ctx context.Context) {
	if err := e.gateway.renew(ctx, []renewed{e}); err != nil {
		e.gateway.log.Warn("other gateways do not know yet that the volume is a disk here: a write there may take it over", "volume", e.name, "error", err)
	}
}
