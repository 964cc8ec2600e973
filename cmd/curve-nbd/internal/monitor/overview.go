package monitor

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend/topology"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/roster"
	"github.com/opencurve/curve-nbd/gateway/api"
)

const maxBusiest = 5

func (m *Monitor) overview() Overview {
	var (
		health   loaded[api.Health]
		cluster  loaded[topology.Status]
		volumes  loaded[catalog]
		usage    []Usage
		gateways []roster.Gateway
		asking   sync.WaitGroup
	)
	asking.Go(func() { health = m.health.get() })
	asking.Go(func() { cluster = m.cluster.get() })
	asking.Go(func() { volumes = m.catalog.get() })
	asking.Go(func() { usage = m.usage.get().value })
	asking.Go(func() { gateways = m.gateways.get().value })
	load := m.loads.get().value
	asking.Wait()
	o := Overview{
		Backend: m.backend(), Host: m.Rates.Host, Version: m.Version, Volumes: len(volumes.value.volumes), Total: load.Total,
		Busiest: []NamedLoad{}, Problems: []topology.Problem{}, Warnings: []string{},
		Space: forecast(m.capacity(cluster.value), volumes.value.promised, usage, time.Now()),
	}
	for _, v := range load.Volumes[:min(len(load.Volumes), maxBusiest)] {
		if v.Load != (Load{}) {
			o.Busiest = append(o.Busiest, v)
		}
	}
	if cluster.err == nil {
		o.Problems = append(o.Problems, slices.Concat(cluster.value.Problems, lateServers(cluster.value), lostGateways(gateways))...)
	}
	o.Problems = append(o.Problems, gatewayProblems(health.value, load)...)
	o.Warnings = append(o.Warnings, slices.Compact(slices.Sorted(slices.Values(slices.Concat(health.value.Warnings, cluster.value.Warnings))))...)
	if load.Partial && cluster.err == nil {
		o.Warnings = append(o.Warnings, "rates cover only this gateway, because no MDS collects them: it has just started, or needs an upgrade")
	}
	o.noteFailure(health.at, health.err)
	o.noteFailure(volumes.at, volumes.err)
	if m.Store.Cluster != nil {
		o.noteFailure(cluster.at, cluster.err)
	}
	o.noteDisks(m.damagedAt.Load())
	if outage := outageOf(cluster, load); outage != "" {
		o.noteOutage(outage)
		return o
	}
	o.summarize(len(cluster.value.Chunkservers))
	return o
}

func (m *Monitor) backend() string {
	switch s := m.Store; {
	case s.Curve != nil:
		return "curvebs"
	case s.Cluster != nil:
		return "cluster"
	case s.Dir != "":
		return "directory"
	}
	return "memory"
}

func lateServers(s topology.Status) (found []topology.Problem) {
	for _, c := range s.Chunkservers {
		if c.Late && c.MaintainedUntil == "" && c.Copysets > 0 {
			found = append(found, topology.Problem{
				What: fmt.Sprintf("chunkserver %s has missed heartbeats", c.ID), Means: "it may be down; other replicas take over its copysets",
				Do: "check its process, and the network to " + c.Address,
			})
		}
	}
	return found
}

// lostGateways lists the gateways that went silent within the last hour while they had open volumes. After that they
// may be gone on purpose.
func lostGateways(gateways []roster.Gateway) (found []topology.Problem) {
	for _, g := range gateways {
		if g.State == roster.Down && g.OpenVolumes > 0 && g.SeenAt > timeText(time.Now().Add(-time.Hour)) {
			found = append(found, topology.Problem{
				What: "the gateway on " + g.Host + " is down", Since: g.SeenAt,
				Means: "the clients of " + counted(int(g.OpenVolumes), "volume") + " have lost it", Do: "start it again; `curve-nbd gateway list` shows which it is",
			})
		}
	}
	return found
}

// gatewayProblems lists the problems of all gateways. Their texts have the cure after the last semicolon.
func gatewayProblems(own api.Health, load loads) (found []topology.Problem) {
	add := func(prefix, text string) {
		p := topology.Problem{Do: "see `curve-nbd status` on that gateway"}
		if rest, dated := strings.CutPrefix(text, "since "); dated {
			p.Since, text, _ = strings.Cut(rest, ": ")
		}
		clauses := strings.Split(text, "; ")
		what, last := clauses[0], len(clauses)-1
		if p.What = prefix + what; last > 0 {
			p.Means, p.Do = strings.Join(clauses[1:last], "; "), clauses[last]
		}
		if !slices.ContainsFunc(found, func(known topology.Problem) bool { return strings.HasSuffix(known.What, what) }) {
			found = append(found, p)
		}
	}
	for _, reason := range own.Reasons {
		add("", reason)
	}
	for _, r := range load.others {
		for _, text := range r.Problems {
			add(fmt.Sprintf("the gateway on %s: ", r.Host), string(text))
		}
	}
	return found
}

// noteFailure makes sure that figures which could not be renewed do not pass for healthy.
func (o *Overview) noteFailure(at time.Time, err error) {
	if err != nil && !at.IsZero() {
		o.StaleSeconds = max(o.StaleSeconds, 1, int64(time.Since(at).Seconds()))
	}
	if err != nil && len(o.Problems) == 0 {
		o.Problems = append(o.Problems, topology.Problem{What: "the figures cannot be renewed", Means: err.Error(), Do: "see `curve-nbd health`"})
	}
}

// outageOf says which IO waits, "" if none does.
func outageOf(cluster loaded[topology.Status], load loads) string {
	var parts []string
	if n := cluster.value.Summary().NoMajority; n > 0 && cluster.err == nil {
		parts = append(parts, "no quorum in "+counted(n, "copyset"))
	}
	switch stalled := slices.DeleteFunc(slices.Clone(load.Volumes), func(v NamedLoad) bool { return !v.Stalled }); {
	case len(stalled) == 1:
		parts = append(parts, "volume "+stalled[0].Name+" stalls")
	case len(stalled) > 1:
		parts = append(parts, counted(len(stalled), "volume")+" stall")
	}
	return strings.Join(parts, ", and ")
}

// noteOutage puts the effect on clients before its likely cause.
func (o *Overview) noteOutage(outage string) {
	if len(o.Problems) == 0 {
		o.Problems = append(o.Problems, topology.Problem{What: "requests wait at another gateway", Do: "see `curve-nbd health` on that gateway"})
	}
	o.summarize(0)
	o.Summary = "Outage: " + outage + "; " + strings.TrimPrefix(o.Summary, "Degraded: ")
}

func (o *Overview) summarize(chunkservers int) {
	if len(o.Problems) == 0 {
		o.State, o.Summary = "healthy", "Healthy, with "+counted(o.Volumes, "volume")
		if chunkservers > 0 {
			o.Summary += " on " + counted(chunkservers, "chunkserver")
		}
	} else if o.State, o.Summary = "degraded", "Degraded: "+o.Problems[0].What; len(o.Problems) > 1 {
		o.Summary += ", and " + counted(len(o.Problems)-1, "more problem")
	}
	o.Summary += "."
}

func counted(n int, thing string) string {
	if n == 1 {
		return "1 " + thing
	}
	return fmt.Sprintf("%d %ss", n, thing)
}
