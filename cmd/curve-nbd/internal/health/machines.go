package health

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/problem"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/endpoint"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/roster"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/site"
)

// gatewayHeard is how recent an announcement must be to show that the gateway's machine is up. It is shorter than the
// silence after which a gateway is down, so that a dead machine is not first reported as its separate servers for long.
const gatewayHeard = roster.Every + 2*time.Second

// Machine is a machine with an MDS or a chunkserver.
type Machine struct {
	Name string
	// Host is the host of its servers' addresses, which tells apart machines with one name.
	Host string
	// MDS and Chunkservers have the IDs of its servers. Retired chunkservers are left out.
	MDS, Chunkservers []string
	// Running has the IDs of those that answer.
	Running []string
	site    site.Site
	// disks has the mount points of its chunkservers.
	disks []string
}

// Machines returns the machines of the servers whose site is known.
func (e Evidence) Machines() (all []*Machine) {
	byKey := map[[2]string]*Machine{}
	add := func(id, address string, runs bool) *Machine {
		at := e.Ledger.server(id, address).Site
		key := [2]string{at.Machine, endpoint.Host(address)}
		if byKey[key] == nil {
			if byKey[key] = (&Machine{Name: key[0], Host: key[1], site: at}); at.Machine != "" {
				all = append(all, byKey[key])
			}
		}
		if runs {
			byKey[key].Running = append(byKey[key].Running, id)
		}
		return byKey[key]
	}
	for _, s := range e.Cluster.MDS {
		m := add(s.ID, s.Address, s.State != down)
		m.MDS = append(m.MDS, s.ID)
	}
	for _, c := range e.Cluster.Chunkservers {
		if c.State != string(backend.ServerRetired) {
			m := add(c.ID, c.Address, !c.Silent && c.State != down)
			m.Chunkservers = append(m.Chunkservers, c.ID)
			if disk := e.Ledger.server(c.ID, c.Address).Site.Disk; !slices.Contains(m.disks, disk) { // a replaced disk has two IDs
				m.disks = append(m.disks, disk)
			}
		}
	}
	return all
}

// machinesDown replaces the problems of servers that are down by one for their machine, if nothing on that machine is
// heard. One silent server alone does not show that: its process may have ended.
func (e Evidence) machinesDown(all []problem.Problem, now time.Time) []problem.Problem {
	for _, m := range e.Machines() {
		if len(m.Running) > 0 || m.site.Setup == site.Playground {
			continue
		}
		servers, quiet := slices.Concat(m.MDS, m.Chunkservers), 0
		for _, g := range e.Gateways {
			if seen, _ := time.Parse(time.RFC3339, g.SeenAt); g.Machine() != m.Name || g.State == roster.Stopped {
				continue
			} else if quiet++; now.Sub(seen) < gatewayHeard {
				servers = nil
			}
		}
		isOfMachine := func(p problem.Problem) bool {
			return (p.Kind == problem.MDSDown || p.Kind == problem.ChunkserverDown) && slices.Contains(servers, p.Subject.Name) ||
				p.Kind == problem.GatewayDown && p.Subject.Name == m.Name
		}
		first := slices.IndexFunc(all, func(p problem.Problem) bool { return isOfMachine(p) && p.Kind != problem.GatewayDown })
		if first < 0 || len(servers)+quiet < 2 {
			continue
		}
		p := m.problem(slices.DeleteFunc(slices.Clone(all), func(p problem.Problem) bool { return !isOfMachine(p) }))
		all = slices.DeleteFunc(slices.Insert(all, first, p), isOfMachine)
	}
	return all
}

// problem sums up the problems of the machine's servers.
func (m *Machine) problem(parts []problem.Problem) problem.Problem {
	servers := slices.Concat(m.MDS, m.Chunkservers)
	p := problem.New(problem.MachineDown, problem.Machine.Named(m.Name), "machine %s (%s) is down, with %s", m.Name, m.Host, strings.Join(servers, ", "))
	p.Subject.Machine, p.Facts.Servers = m.Name, strings.Join(servers, ",")
	for _, part := range parts {
		p.Facts.Copysets += part.Facts.Copysets
		p.Facts.Volumes += part.Facts.Volumes
		if part.Kind != problem.GatewayDown && part.Since != "" { // a gateway was last seen up to 5 s earlier
			p.Since = min(cmp.Or(p.Since, part.Since), part.Since)
		}
	}
	means := fmt.Sprintf("one replica less of its data (copysets: %d)", p.Facts.Copysets)
	if p.Facts.Volumes > 0 {
		means += fmt.Sprintf("; the clients of its gateway have lost their volumes (%d)", p.Facts.Volumes)
	}
	return p.Explained(means, machineRemedy(m.site, m.disks))
}
