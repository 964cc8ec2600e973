package multipath

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// Remaining is a unit that a gateway still owns.
type Remaining struct {
	Volume string `json:"volume"`
	// Why says what keeps the unit at the gateway. It is "" if no move has failed yet.
	Why string `json:"why"`
}

// Drain starts or ends the drain of a gateway, or changes nothing if on is nil. A draining gateway moves its units away
// and accepts no others. Drain returns the units that the gateway still owns. name is that of a gateway or of its
// machine, or "" for this gateway.
func (m *Mesh) Drain(ctx context.Context, name string, on *bool) ([]Remaining, error) {
	found := map[string]*peerState{}
	if name == "" || name == m.Name || name == m.Host {
		found[m.Name] = nil
	}
	for _, n := range m.allNodes() {
		for _, p := range n.allPeers() {
			if name != "" && (name == p.name || name == p.host) {
				found[p.name] = p.lastState.Load()
			}
		}
	}
	names := slices.Sorted(maps.Keys(found))
	switch {
	case len(names) == 0:
		return nil, fmt.Errorf("%w: no gateway %q with version 0.5.0 or later forwards the same protocol as this one: see `curve-nbd gateway list`", backend.ErrNotFound, name)
	case len(names) > 1:
		return nil, fmt.Errorf("%w: that machine has several gateways: name one of %q", backend.ErrInvalid, names)
	case names[0] == m.Name:
		return m.drain(ctx, on)
	case found[names[0]].link == nil:
		return nil, fmt.Errorf("%w: gateway %q is not reached from here (%v): run the command on its machine", backend.ErrUnreachable, name, found[names[0]].err)
	}
	return ask[[]Remaining](ctx, found[names[0]].link, drainGateway, on)
}

// drain is Drain for this gateway. It also serves drainGateway.
func (m *Mesh) drain(_ context.Context, on *bool) (left []Remaining, _ error) {
	news := on != nil
	if news {
		m.draining.Store(*on)
	}
	for _, n := range m.allNodes() {
		n.mu.Lock()
		if news {
			n.announceLocked()
			n.Log.Info("gateway drain", "protocol", n.Protocol, "accepts_units", !*on)
		}
		n.mu.Unlock()
		for _, p := range n.allPaths() {
			p.mu.Lock()
			if t := p.ownership; t != nil {
				if news {
					t.obstacle, t.failures, t.notBefore = "", 0, time.Time{}
				}
				left = append(left, Remaining{p.opts.Volume, t.obstacle})
			} else if p.leaving {
				left = append(left, Remaining{Volume: p.opts.Volume})
			}
			p.mu.Unlock()
		}
	}
	slices.SortFunc(left, func(a, b Remaining) int { return cmp.Compare(a.Volume, b.Volume) })
	return left, nil
}
