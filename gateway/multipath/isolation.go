package multipath

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// An owner that has lost the cluster's network can neither serve a unit nor hand it over. It still answers its hosts'
// pings, so they would keep waiting for it although their other paths work. It therefore disconnects the hosts that had
// another path, and refuses their logins until it gets an answer from the cluster again. It keeps the volume meanwhile,
// and hosts with a single path keep waiting.
//
// The owner cannot tell its own isolation from a failure of all the servers that it asks. In that case the disconnected
// hosts also lose this path to their healthy units.

var errIsolated = fmt.Errorf("%w: this gateway reaches neither the volume's chunkservers, nor the MDS, nor other gateways, and the host has another path", backend.ErrUnreachable)

// reviewIsolationLocked records which hosts have a path through another gateway, and disconnects them if this gateway is
// isolated.
func (p *Path) reviewIsolationLocked(lanes []*Lane, now time.Time) {
	n, t := p.node, p.ownership
	for _, l := range lanes {
		if l.session == nil {
			t.elsewhere[l.host] = now
		}
	}
	t.isolated = false
	if slices.ContainsFunc(n.allPeers(), func(o *peer) bool { return o.lastState.Load().link != nil }) {
		maps.DeleteFunc(t.elsewhere, func(_ string, seen time.Time) bool { return now.Sub(seen) > n.times().Hold })
		return
	}
	mayRun := slices.ContainsFunc(n.allPeers(), func(o *peer) bool { return !o.lastState.Load().gone })
	t.isolated = mayRun && t.handle.Attachment().CutOff(n.times().Silent)
	for _, l := range lanes {
		if l.session != nil && t.redirects(l.host) {
			go l.session.Cut(errIsolated.Error())
		}
	}
}

// redirects reports whether the host is sent to its other paths because this gateway is isolated.
func (t *ownership) redirects(host string) bool {
	return t.isLive() && t.isolated && !t.elsewhere[host].IsZero()
}

// refusal returns why a new lane cannot be used, or nil.
func (l *Lane) refusal() error {
	p := l.path
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.broken.Load(); err != nil {
		return *err
	} else if p.ownership.redirects(l.host) {
		return errIsolated
	}
	return nil
}
