package mirror

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
)

// Each attempt to reach a silent site takes a long time, and must not delay the mirrors to other sites. So each peer has
// its own slots for attempts, its own pause after a failure, and its own preferred address. Mirrors with the same list
// of addresses share a peer.

// work is a kind of background work that a gateway does with a peer. Each kind has its own slots.
type work int

const (
	workFirstCopy work = iota
	workRound
	workCheck
)

// slots bounds how much work of each kind runs at a time for one peer.
var slots = [...]int{workFirstCopy: 2, workRound: 8, workCheck: 8}

// peer is this gateway's state for one other site. peers.mu guards it.
type peer struct {
	// running counts the slots in use. Invariant: 0 <= running[kind] <= slots[kind].
	running [len(slots)]int
	// first is the index of the address that is tried first.
	first int
	// away is when an attempt last failed to reach any of the addresses. A successful attempt resets it to zero.
	away time.Time
}

// peers has the other sites of all mirrors.
type peers struct {
	mu  sync.Mutex // guards all, and its values
	all map[string]*peer
}

func keyOf(p pairing.Peer) string { return strings.Join(p.Gateways, " ") }

// change calls do with the state of a peer.
func (ps *peers) change(p pairing.Peer, do func(*peer)) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	key := keyOf(p)
	if ps.all[key] == nil {
		ps.all[key] = new(peer)
	}
	do(ps.all[key])
}

func (ps *peers) get(p pairing.Peer) (now peer) {
	ps.change(p, func(one *peer) { now = *one })
	return now
}

// take takes a slot, if one is free.
func (ps *peers) take(p pairing.Peer, kind work) (taken bool) {
	ps.change(p, func(one *peer) {
		taken = one.running[kind] < slots[kind]
		if taken {
			one.running[kind]++
		}
	})
	return taken
}

func (ps *peers) release(p pairing.Peer, kind work) {
	ps.change(p, func(one *peer) { one.running[kind]-- })
}

// keep forgets the idle peers whose keys are not in keys.
func (ps *peers) keep(keys map[string]bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	maps.DeleteFunc(ps.all, func(key string, one *peer) bool { return !keys[key] && slices.Max(one.running[:]) == 0 })
}

// atPeer calls do with a link to a gateway of the other site. A gateway may accept connections although it is cut off
// from its store. So atPeer tries the next address after any failure of the link or of the other end, unless the round's
// contents are the cause. The address that has worked is tried first the next time.
func (s *Service) atPeer(ctx context.Context, p pairing.Peer, do func(*caller) error) error {
	if len(p.Gateways) == 0 {
		return fmt.Errorf("%w: %s", backend.ErrInvalid, noPeer)
	}
	var unreached, answered error
	first := s.peers.get(p).first
	for n := 0; n < len(p.Gateways) && ctx.Err() == nil; n++ {
		i := (first + n) % len(p.Gateways)
		c, err := s.connect(ctx, p, p.Gateways[i])
		if err != nil {
			unreached = err
			continue
		}
		err = do(c)
		theirs := err != nil && c.life.Err() != nil && !isContentsError(err)
		c.close()
		if !theirs {
			s.peers.change(p, func(one *peer) { one.first, one.away = i, time.Time{} })
			return err
		}
		answered = err
	}
	if answered == nil && !isRefusal(unreached) && ctx.Err() == nil {
		s.peers.change(p, func(one *peer) { one.away = time.Now() })
	}
	return cmp.Or(answered, unreached, ctx.Err())
}
