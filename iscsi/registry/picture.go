package registry

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
)

// targetCache is the copy of all targets in memory. A Target in it is never modified, only replaced.
type targetCache struct {
	mu      sync.RWMutex       // guards all below
	targets map[string]*Target // by name; nil before the first update
	// serving has the targets in which each volume is a unit.
	serving map[backend.VolumeID][]*Target
	login   Login
}

// update replaces some targets in one step, and removes those that are nil. It replaces the login for discovery
// unless that is nil. It returns the names of the targets that differ now.
func (p *targetCache) update(targets map[string]*Target, login *Login) (names []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.targets == nil {
		p.targets, p.serving = map[string]*Target{}, map[backend.VolumeID][]*Target{}
	}
	if login != nil {
		p.login = *login
	}
	for name, t := range targets {
		old := p.targets[name]
		if old != nil {
			p.remove(old)
		}
		if t != nil {
			p.add(t)
		}
		if old != t {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

func (p *targetCache) add(t *Target) {
	p.targets[t.Name] = t
	for _, u := range t.Units {
		p.serving[u.ID] = append(p.serving[u.ID], t)
	}
}

func (p *targetCache) remove(t *Target) {
	delete(p.targets, t.Name)
	for _, u := range t.Units {
		p.serving[u.ID] = slices.DeleteFunc(p.serving[u.ID], func(other *Target) bool { return other == t })
		if len(p.serving[u.ID]) == 0 {
			delete(p.serving, u.ID)
		}
	}
}

func (p *targetCache) target(name string) (*Target, bool) {
	p.mu.RLock()
	defer p.mu.RUnlock()
	t, ok := p.targets[name]
	return t, ok
}

// all returns the targets by name.
func (p *targetCache) all() []*Target {
	p.mu.RLock()
	all := slices.Collect(maps.Values(p.targets))
	p.mu.RUnlock()
	slices.SortFunc(all, byName)
	return all
}

// withVolume returns the targets in which a volume is a unit, by name.
func (p *targetCache) withVolume(id backend.VolumeID) []*Target {
	p.mu.RLock()
	defer p.mu.RUnlock()
	return slices.SortedFunc(slices.Values(p.serving[id]), byName)
}

func byName(a, b *Target) int { return cmp.Compare(a.Name, b.Name) }

func (p *targetCache) discovery() Login {
	p.mu.RLock()
	defer p.mu.RUnlock()
	return p.login
}

// knownEmpty says whether the records were read, and had nothing to serve.
func (p *targetCache) knownEmpty() bool {
	p.mu.RLock()
	defer p.mu.RUnlock()
	return p.targets != nil && len(p.targets) == 0 && len(p.login.Users) == 0
}
