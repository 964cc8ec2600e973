package multipath

import (
	"strings"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/problem"
)

// rival is another gateway with the same portal group. Both write the same record, and so notice each other.
type rival struct {
	mu         sync.Mutex // guards all below
	addresses  []string
	since, met time.Time
}

// meet notes that the record had the addresses of another gateway.
func (r *rival) meet(addresses []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.isPresentLocked() {
		r.since = time.Now()
	}
	r.addresses, r.met = addresses, time.Now()
}

// isPresentLocked allows for a few rounds in which this gateway happens to write twice in a row.
func (r *rival) isPresentLocked() bool { return !r.met.IsZero() && time.Since(r.met) < 3*announceEvery }

// troubles reports the rival while it is present. flag is the one that sets the group.
func (r *rival) troubles(group uint16, flag string) []backend.Trouble {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.isPresentLocked() {
		return nil
	}
	p := problem.New(problem.PortalGroupShared, problem.Subject{}, "the gateway at %.200s has portal group %d too", strings.Join(r.addresses, ", "), group)
	p = p.Explained("discovery lists only one of the two, so hosts may have no path to fail over to", "give each gateway its own "+flag)
	return []backend.Trouble{backend.TroubleOf(p, r.since)}
}
