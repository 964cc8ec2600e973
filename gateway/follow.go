package gateway

import (
	"slices"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
)

// follower is a front end that waits for a volume.
type follower struct {
	volume backend.VolumeID
	owner  string        // the name of this gateway
	mark   atomic.Uint64 // of the last update
	// watched is the owner's epoch if the last update said that the MDS watches the owner, else 0. Sending it back
	// makes a new MDS watch that owner too, which may have died together with the former MDS.
	watched atomic.Uint64
	updates chan backend.VolumeUpdate
	size    atomic.Int64 // of the last update
}

// Follow is for a front end that waits for a volume which another gateway owns. The channel holds the newest update of
// the volume; the first arrives within about a second. An update with Free set means that no other live gateway has the
// volume, so it can be opened here. The caller must call stop, and counts as attached in standby until then.
func (g *Gateway) Follow(id backend.VolumeID) (updates <-chan backend.VolumeUpdate, stop func()) {
	f := &follower{volume: id, owner: g.opts.Owner, updates: make(chan backend.VolumeUpdate, 1)}
	r := &g.renewal
	if g.hasFailover() {
		r = &g.heartbeat
	}
	entry := g.roll.add(id, attach.Client{Kind: attach.Unit, State: attach.Standby, Guards: true}, f.size.Load)
	g.mu.Lock()
	defer g.mu.Unlock()
	r.followers = append(r.followers, f)
	r.begin()
	return f.updates, func() {
		entry.remove(false)
		g.mu.Lock()
		r.followers = slices.DeleteFunc(r.followers, func(other *follower) bool { return other == f })
		rest := r.end()
		g.mu.Unlock()
		rest()
	}
}

func (f *follower) state() backend.Open {
	return backend.Open{Volume: f.volume, Epoch: backend.Epoch(f.watched.Load()), Follows: true, Multipath: true, Mark: f.mark.Load()}
}

// update puts u into the channel, in place of an update that has not been received yet.
func (f *follower) update(_ backend.Open, u backend.VolumeUpdate) {
	f.mark.Store(u.Mark)
	f.size.Store(u.Volume.Size)
	f.watched.Store(0)
	if u.Presence != backend.PresenceUnwatched {
		f.watched.Store(uint64(u.Volume.Epoch))
	}
	u.Free = u.Free || u.Volume.Owner == f.owner
	select {
	case <-f.updates:
	default:
	}
	select {
	case f.updates <- u:
	default: // a newer one is there already
	}
}
