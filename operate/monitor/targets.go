package monitor

import (
	"cmp"
	"maps"
	"net"
	"slices"

	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/operate/roster"
)

// TargetGroup is a server in the format of Prometheus's HTTP service discovery.
type TargetGroup struct {
	Targets []string `json:"targets"`
	// Labels begin with __meta_, so Prometheus drops them unless a job relabels. Others would collide with the labels
	// of the metrics.
	Labels map[string]string `json:"labels"`
}

// Targets lists every server that serves metrics, also those that are down, so that Prometheus notices that. While no
// MDS answers, it is the last list. self is the address by which the client has reached this gateway. Servers that
// listen only on loopback are listed only for a client on their machine.
func (m *Monitor) Targets(self string, clientIsLocal bool) ([]TargetGroup, error) {
	groups := []TargetGroup{}
	add := func(role, name, host string, at site.Site) {
		listens, port, err := net.SplitHostPort(at.Metrics)
		if err != nil {
			return
		}
		if !net.ParseIP(listens).IsUnspecified() {
			host = listens
		}
		if !endpoint.MeansLoopback(host) || clientIsLocal && at.Machine == m.Site.Machine {
			groups = append(groups, TargetGroup{[]string{net.JoinHostPort(host, port)}, map[string]string{
				"__meta_curve_role": role, "__meta_curve_server": name, "__meta_curve_machine": at.Machine, "__meta_curve_disk": at.Disk,
			}})
		}
	}
	if m.Store.Cluster == nil {
		add("gateway", m.Site.Machine, "", site.Site{Machine: m.Site.Machine, Metrics: self})
		return groups, nil
	}
	stored, gateways := m.records.get(), m.gateways.get()
	if stored.at.IsZero() || gateways.at.IsZero() { // after an error, Prometheus keeps its last list
		return nil, cmp.Or(stored.err, gateways.err)
	}
	for _, id := range slices.Sorted(maps.Keys(stored.value.Servers)) {
		s := stored.value.Servers[id]
		add(s.Role, id, endpoint.Host(s.Address), s.Site)
	}
	for _, g := range gateways.value {
		if g.State != roster.Stopped {
			add("gateway", g.Machine(), g.Address, g.Site)
		}
	}
	return groups, nil
}
