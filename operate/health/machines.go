package health

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/operate/roster"
)

// gatewayHeard is how recent an announcement must be to show that the gateway's machine is up. It is shorter than the
// silence after which a gateway counts as down, so that a dead machine is soon reported as one problem, and not as its
// separate servers.
const gatewayHeard = roster.Every + 2*time.Second

// Machine is a machine with an MDS or a chunkserver.
type Machine struct {
	Name string
	// Host is the host of its servers' addresses, which tells apart machines with one name.
	Host string
	// MDS and Chunkservers have the IDs of its servers. Retired chunkservers are left out.
	MDS, Chunkservers []string
	// Gateways are those that have not said that they stop.
	Gateways []roster.Gateway
	// Running names the servers and gateways that are heard.
	Running []string
	site    site.Site
	// disks has the mount points of its chunkservers.
	disks []string
}

// Machines returns the machines that have a server whose site is known. A server without a known site belongs to the
// machine with its address.
func (e Evidence) Machines(now time.Time) (all []*Machine) {
	type server struct {
		id, host    string
		isMDS, runs bool
		site        site.Site
	}
	var servers []server
	for _, m := range e.Cluster.MDS {
		servers = append(servers, server{m.ID, endpoint.Host(m.Address), true, m.State != down, e.Records.server(m.ID, m.Address).Site})
	}
	for _, c := range e.Cluster.Chunkservers {
		if c.State != string(backend.ServerRetired) {
			servers = append(servers, server{c.ID, endpoint.Host(c.Address), false, !c.Silent && c.State != down, e.Records.server(c.ID, c.Address).Site})
		}
	}
	byHost, byName := map[string][]*Machine{}, map[string][]*Machine{}
	for _, s := range servers {
		if name := s.site.Machine; name != "" && !slices.ContainsFunc(byHost[s.host], func(m *Machine) bool { return m.Name == name }) {
			m := &Machine{Name: name, Host: s.host, site: s.site}
			all, byHost[s.host], byName[name] = append(all, m), append(byHost[s.host], m), append(byName[name], m)
		}
	}
	for _, s := range servers {
		for _, m := range byHost[s.host] {
			if s.site.Machine == "" || s.site.Machine == m.Name {
				m.add(s.id, s.isMDS, s.runs, s.site.Disk)
			}
		}
	}
	for _, g := range e.Gateways {
		// The address of a gateway is that of its connection, so it decides only among machines with one name.
		for _, m := range byName[g.Machine()] {
			if g.State != roster.Stopped && (g.Address == m.Host || !slices.ContainsFunc(byName[m.Name], func(m *Machine) bool { return m.Host == g.Address })) {
				m.addGateway(g, now)
			}
		}
	}
	return all
}

func (m *Machine) add(id string, isMDS, runs bool, disk string) {
	if runs {
		m.Running = append(m.Running, id)
	}
	if isMDS {
		m.MDS = append(m.MDS, id)
		return
	}
	m.Chunkservers = append(m.Chunkservers, id)
	if disk != "" && !slices.Contains(m.disks, disk) { // a replaced disk has two IDs
		m.disks = append(m.disks, disk)
	}
}

func (m *Machine) addGateway(g roster.Gateway, now time.Time) {
	m.Gateways = append(m.Gateways, g)
	if seen, _ := time.Parse(time.RFC3339, g.SeenAt); now.Sub(seen) < gatewayHeard {
		m.Running = append(m.Running, "a gateway")
	}
}

// machinesDown replaces the problems of servers that are down by one for their machine, if nothing on that machine is
// heard. One silent server alone does not show that: its process may have ended.
func (e Evidence) machinesDown(all []problem.Problem, now time.Time) []problem.Problem {
	machines := e.Machines(now)
	for _, m := range machines {
		servers := slices.Concat(m.MDS, m.Chunkservers)
		if len(m.Running) > 0 || m.site.Setup == site.Playground || len(servers)+len(m.Gateways) < 2 {
			continue
		}
		ofServer := func(p problem.Problem) bool {
			return slices.Contains(silences, p.Kind) && slices.Contains(servers, p.Subject.Name)
		}
		isPart := func(p problem.Problem) bool {
			return ofServer(p) || p.Kind == problem.GatewayDown && p.Subject.Name == m.Name
		}
		first := slices.IndexFunc(all, ofServer)
		if first < 0 || slices.ContainsFunc(all, func(p problem.Problem) bool { return ofServer(p) && p.Kind == problem.ChunkserverUnheard }) {
			continue
		}
		parts := slices.DeleteFunc(slices.Clone(all), func(p problem.Problem) bool { return !isPart(p) })
		for i := range parts {
			parts[i] = e.withRemedy(parts[i]) // for the time at which it began
		}
		p := m.problem(parts, slices.ContainsFunc(machines, func(other *Machine) bool { return other != m && other.Name == m.Name }))
		// A paused repair has a remedy of its own.
		all = slices.DeleteFunc(slices.Insert(all, first, p), func(p problem.Problem) bool { return isPart(p) && p.Kind != problem.RepairPaused })
	}
	return all
}

// problem sums up the problems of the machine's servers. If another machine has the same name, commands need its address.
func (m *Machine) problem(parts []problem.Problem, ambiguous bool) problem.Problem {
	servers := slices.Concat(m.MDS, m.Chunkservers)
	p := problem.New(problem.MachineDown, problem.Machine.Named(m.Name), "machine %s (%s) is down, with %s", m.Name, m.Host, strings.Join(servers, ", "))
	p.Subject.Machine, p.Facts.Servers = m.Name, strings.Join(servers, ",")
	for _, part := range parts {
		p.Facts.Copysets += part.Facts.Copysets
		p.Facts.Volumes += part.Facts.Volumes
		if part.Kind != problem.GatewayDown { // a gateway was last seen up to 5 s earlier
			p.Since = max(p.Since, part.Since)
		}
	}
	var means []string
	if p.Facts.Copysets > 0 {
		means = append(means, fmt.Sprintf("one replica less of its data (copysets: %d)", p.Facts.Copysets))
	}
	if len(m.MDS) > 0 {
		means = append(means, "one copy less of the metadata")
	}
	if p.Facts.Volumes > 0 {
		means = append(means, fmt.Sprintf("the clients of its gateway have lost their volumes (%d)", p.Facts.Volumes))
	}
	at := m.site
	if ambiguous {
		at.Machine = m.Host
	}
	return p.Explained(strings.Join(means, "; "), machineRemedy(at, m.disks))
}
