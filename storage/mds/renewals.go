package mds

import (
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// renewals remembers, in memory, which opens were renewed within the lease time. An MDS
// that starts knows none: for one lease time, the grace period, every open counts as alive.
type renewals struct {
	opens   *lastSeen[openKey]
	disks   *lastSeen[openKey] // opens with backend.Open.Disk
	drained *lastSeen[openKey] // opens with backend.Open.Drained
	readers *lastSeen[openKey] // opens of snapshots
	closed  *lastSeen[openKey] // opens of snapshots that have ended, whose last renewal may still come
	lately  *lastSeen[openKey] // opens, for twice the lease time
}

// openKey names an open.
type openKey struct {
	volume backend.VolumeID
	epoch  backend.Epoch
}

func newRenewals(ttl time.Duration, now func() time.Time) *renewals {
	return &renewals{
		opens: newLastSeen[openKey](ttl, now), disks: newLastSeen[openKey](ttl, now), readers: newLastSeen[openKey](ttl, now),
		closed: newLastSeen[openKey](ttl, now),
		lately: newLastSeen[openKey](2*ttl, now), drained: newLastSeen[openKey](2*ttl, now),
	}
}

func (r *renewals) renew(o backend.Open) {
	key := openKey{o.Volume, o.Epoch}
	if _, snapshot := o.Volume.Split(); snapshot != 0 {
		r.readers.see(key)
		if r.closed.recent(key) {
			r.readers.forget(key)
		}
		return
	}
	r.opens.see(key)
	r.lately.see(key)
	if o.Disk {
		r.disks.see(key)
	}
	if o.Drained {
		r.drained.see(key)
	}
}

// end forgets an open.
func (r *renewals) end(volume backend.VolumeID, epoch backend.Epoch) {
	r.opens.forget(openKey{volume, epoch})
	r.lately.forget(openKey{volume, epoch})
	r.disks.forget(openKey{volume, epoch})
	r.drained.forget(openKey{volume, epoch})
}

// alive reports whether the lease of v still excludes others.
func (r *renewals) alive(v *store.Volume) bool {
	if v.Lease != nil && v.Lease.Background {
		return false // a background open excludes nobody
	}
	return r.opens.grace() || r.opens.recent(openKey{v.ID, v.Epoch})
}

// heardLately reports whether the open of v may have been renewed within twice the lease time.
func (r *renewals) heardLately(v *store.Volume) bool {
	return r.lately.grace() || r.lately.recent(openKey{v.ID, v.Epoch})
}

var (
	errDisk    = fmt.Errorf("%w: it is a block device or an iSCSI unit there, or an NVMe namespace", backend.ErrBusy)
	errUnknown = fmt.Errorf("%w: the MDS has just started and does not know yet whether it is a disk there", backend.ErrUnreachable)
)

// checkMove returns ErrBusy if OpenMove must not take v from its owner, and ErrUnreachable if that is not known yet.
func (r *renewals) checkMove(v *store.Volume) error {
	key := openKey{v.ID, v.Epoch}
	switch {
	case r.disks.recent(key):
		return errDisk
	case !r.opens.recent(key) && r.opens.grace() && r.opens.ttl > 0:
		return errUnknown
	}
	return nil
}

// lastSeen remembers when it last saw each of its keys.
type lastSeen[K comparable] struct {
	ttl   time.Duration // 0: a key that was seen is recent for ever
	now   func() time.Time
	start time.Time

	mu      sync.Mutex // guards the fields below
	at      map[K]time.Time
	pruneAt int // the size at which keys that are not recent are forgotten
}

const minPruneAt = 128

func newLastSeen[K comparable](ttl time.Duration, now func() time.Time) *lastSeen[K] {
	return &lastSeen[K]{ttl: ttl, now: now, start: now(), at: make(map[K]time.Time), pruneAt: minPruneAt}
}

func (l *lastSeen[K]) see(key K) {
	now := l.now()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ttl > 0 && len(l.at) >= l.pruneAt {
		maps.DeleteFunc(l.at, func(_ K, at time.Time) bool { return now.Sub(at) >= l.ttl })
		l.pruneAt = max(2*len(l.at), minPruneAt)
	}
	l.at[key] = now
}

func (l *lastSeen[K]) forget(key K) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.at, key)
}

func (l *lastSeen[K]) recent(key K) bool {
	l.mu.Lock()
	at, seen := l.at[key]
	l.mu.Unlock()
	return seen && (l.ttl == 0 || l.now().Sub(at) < l.ttl)
}

// anyRecent reports whether a recent key matches.
func (l *lastSeen[K]) anyRecent(matches func(K) bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, at := range l.at {
		if matches(key) && (l.ttl == 0 || l.now().Sub(at) < l.ttl) {
			return true
		}
	}
	return false
}

// grace reports whether it is too early to conclude anything from a missing key.
func (l *lastSeen[K]) grace() bool { return l.ttl == 0 || l.now().Sub(l.start) < l.ttl }
