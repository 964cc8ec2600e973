package mds

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/stats"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// This file is the failure detector for the owners of multipath volumes, so that a standby gateway need not wait for
// the lease to expire. A wrong verdict does not harm the data, because a takeover fences the former owner.
//
// A pause of the MDS or of the whole network must not look like the failure of one gateway. So only time in which the
// MDS has been hearing from a standby counts against the owner, and the owner's broken connection counts only if the
// standby's connection has survived.

const (
	// forgetOwnerAfter bounds the memory for opens that have ended.
	forgetOwnerAfter = time.Minute
)

// ownerWatch records when and on which connection the owners of multipath volumes last renewed their leases.
type ownerWatch struct {
	times timing.Gateway

	mu     sync.Mutex // guards all below
	opens  map[openKey]*heardOwner
	pruned time.Time
}

type heardOwner struct {
	// on is nil if the owner was not heard on a connection.
	on *connection
	at time.Time
	// silent is the time without a renewal, and broken the time since the connection has ended. Both count only the
	// time during which standbys ask, which asked measures.
	silent, broken time.Duration
	asked          timing.Awake
}

// hear notes a renewal by the owner.
func (w *ownerWatch) hear(o backend.Open, on *connection) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if key := (openKey{o.Volume, o.Epoch}); o.Multipath && !o.Drained {
		w.beginLocked(key, on)
	} else {
		delete(w.opens, key)
	}
}

// expect begins to watch an owner that an earlier MDS knew as multipath. It may have died together with that MDS.
func (w *ownerWatch) expect(key openKey) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.opens[key] == nil {
		w.beginLocked(key, nil)
	}
}

func (w *ownerWatch) beginLocked(key openKey, on *connection) {
	now := time.Now()
	if w.opens == nil {
		w.opens = map[openKey]*heardOwner{}
	} else if now.Sub(w.pruned) > forgetOwnerAfter {
		w.pruned = now
		maps.DeleteFunc(w.opens, func(_ openKey, h *heardOwner) bool { return now.Sub(h.asked.Last()) > forgetOwnerAfter })
	}
	w.opens[key] = &heardOwner{on: on, at: now}
	w.opens[key].asked.Tick(now, 0)
}

// judge returns the presence of an open's owner, for a standby that asks on the connection asker.
func (w *ownerWatch) judge(key openKey, asker *connection) backend.Presence {
	w.mu.Lock()
	defer w.mu.Unlock()
	h, now := w.opens[key], time.Now()
	if h == nil {
		return backend.PresenceUnwatched
	}
	step := h.asked.Tick(now, w.times.Gap)
	h.silent += step
	if h.on != nil && h.on.ended.Load() != nil {
		h.broken += min(step, now.Sub(*h.on.ended.Load()))
	}
	switch {
	case h.broken >= w.times.Gone && asker != nil && asker.began.Before(h.at):
		return backend.PresenceGone
	case h.silent >= w.times.Silent:
		return backend.PresenceSilent
	}
	return backend.PresenceHeard
}

// presenceOf tells a standby about the owner of a volume.
func (m *MDS) presenceOf(ctx context.Context, v *store.Volume, standby backend.Open) backend.Presence {
	key := openKey{v.ID, v.Epoch}
	if standby.Epoch == v.Epoch && !m.renewals.opens.recent(key) {
		m.owners.expect(key)
	}
	return m.owners.judge(key, connectionOf(ctx))
}

// checkFailover returns ErrBusy unless OpenFailover may take a volume.
func (m *MDS) checkFailover(ctx context.Context, v *store.Volume, owner string) error {
	if v.Lease == nil || v.Lease.Owner() == owner || !m.owners.judge(openKey{v.ID, v.Epoch}, connectionOf(ctx)).Failed() {
		return fmt.Errorf("%w: it has no multipath owner that has failed", backend.ErrBusy)
	}
	return nil
}

// connection records when a client's connection to the MDS began and ended.
type connection struct {
	began time.Time
	ended atomic.Pointer[time.Time]
}

// connectionOf returns the connection of a call, or nil for a call within the process.
func connectionOf(ctx context.Context) *connection {
	c, _ := ctx.Value(connectionTags{}).(*connection)
	return c
}

// connectionTags is a stats.Handler that puts the connection into the context of each call.
type connectionTags struct{}

func (connectionTags) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context {
	return context.WithValue(ctx, connectionTags{}, &connection{began: time.Now()})
}

func (connectionTags) HandleConn(ctx context.Context, s stats.ConnStats) {
	if _, ends := s.(*stats.ConnEnd); ends {
		connectionOf(ctx).ended.Store(new(time.Now()))
	}
}

func (connectionTags) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context { return ctx }
func (connectionTags) HandleRPC(context.Context, stats.RPCStats)                       {}
