package target

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/internal/nqn"
)

// Linux refuses a second path whose controller has the id of the first. So each portal group has its own range of ids.
const (
	// MaxPortalGroup is the highest portal group that has such a range.
	MaxPortalGroup = 63
	idsPerGroup    = 1024
)

// controllers are those of a server, from their admission to the end of their last command.
type controllers struct {
	firstID uint16

	mu          sync.Mutex // guards all below
	bySubsystem map[string]map[uint16]*controller
	// serial counts the ids that were tried. It starts at random, so that a restart seldom repeats a recent id.
	serial uint64
}

func (all *controllers) init(group uint16) {
	all.firstID, all.serial = (group-1)*idsPerGroup+1, rand.Uint64N(idsPerGroup)
	all.bySubsystem = map[string]map[uint16]*controller{}
}

// number gives a controller a free id, if there is one. It does not reserve the id, because the host has not
// authenticated yet.
func (all *controllers) number(c *controller) {
	all.mu.Lock()
	defer all.mu.Unlock()
	for range idsPerGroup {
		all.serial++
		c.serial, c.id = all.serial, all.firstID+uint16(all.serial%idsPerGroup)
		if all.bySubsystem[c.subsystem][c.id] == nil {
			return
		}
	}
}

// add returns false if the id of the controller is taken.
func (all *controllers) add(c *controller) bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.bySubsystem[c.subsystem] == nil {
		all.bySubsystem[c.subsystem] = map[uint16]*controller{}
	} else if all.bySubsystem[c.subsystem][c.id] != nil {
		return false
	}
	all.bySubsystem[c.subsystem][c.id] = c
	return true
}

func (all *controllers) remove(c *controller) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if others := all.bySubsystem[c.subsystem]; others[c.id] == c {
		delete(others, c.id)
		if len(others) == 0 {
			delete(all.bySubsystem, c.subsystem)
		}
	}
}

func (all *controllers) find(subsystem string, id uint16) *controller {
	all.mu.Lock()
	defer all.mu.Unlock()
	return all.bySubsystem[subsystem][id]
}

// of returns the controllers of a subsystem, the oldest first.
func (all *controllers) of(subsystem string) []*controller {
	all.mu.Lock()
	defer all.mu.Unlock()
	return slices.SortedFunc(maps.Values(all.bySubsystem[subsystem]), func(a, b *controller) int { return cmp.Compare(a.serial, b.serial) })
}

func (all *controllers) count() (n int) {
	all.mu.Lock()
	defer all.mu.Unlock()
	for _, some := range all.bySubsystem {
		n += len(some)
	}
	return n - len(all.bySubsystem[nqn.DiscoveryName])
}

// subsystemsChanged tells the controllers of a change in the registry.
func (all *controllers) subsystemsChanged(names []string) {
	for _, name := range names {
		for _, c := range all.of(name) {
			c.subsystemChanged()
		}
	}
	if slices.ContainsFunc(names, nqn.Is) {
		all.discoveryChanged()
	}
}

func (all *controllers) discoveryChanged() {
	for _, c := range all.of(nqn.DiscoveryName) {
		c.events.raise(discoveryChanged)
	}
}
