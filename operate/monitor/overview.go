package monitor

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/operate/health"
)

const maxBusiest = 5

func (m *Monitor) overview(ctx context.Context) Overview {
	var (
		volumes loaded[catalog]
		usage   histories
		asking  sync.WaitGroup
	)
	asking.Go(func() { volumes = m.catalog.get() })
	asking.Go(func() { usage = m.usage.get().value })
	f := m.find(ctx, query{stallAfter: health.StallAfter})
	asking.Wait()
	o := Overview{
		Backend: m.backend(), Host: m.Rates.Host, Owner: m.Rates.Owner, Control: m.absoluteControl(), Version: m.Version,
		Volumes: len(volumes.value.volumes), Total: f.load.Total, Busiest: []NamedLoad{}, Problems: f.problems, Warnings: []string{},
		Space: m.space(f.cluster.value, volumes.value.promised, usage),
	}
	for _, v := range f.load.Volumes[:min(len(f.load.Volumes), maxBusiest)] {
		if v.Load != (Load{}) {
			o.Busiest = append(o.Busiest, v)
		}
	}
	o.Warnings = append(o.Warnings, slices.Compact(slices.Sorted(slices.Values(slices.Concat(f.own.value.Warnings, f.cluster.value.Warnings))))...)
	if f.load.Partial && f.cluster.err == nil {
		o.Warnings = append(o.Warnings, "rates cover only this gateway, because no MDS collects them: it has just started, or needs an upgrade")
	}
	o.Warnings = append(o.Warnings, fillingWarning(o.Space)...)
	o.StaleSeconds = max(f.own.staleSeconds(), volumes.staleSeconds(), f.cluster.staleSeconds())
	if volumes.err != nil && len(o.Problems) == 0 {
		o.Problems = append(o.Problems, m.staleProblem(volumes.err))
	}
	o.summarize(len(f.cluster.value.Chunkservers))
	return o
}

// absoluteControl returns the address of the control socket for a shell in any directory.
func (m *Monitor) absoluteControl() string {
	path, err := filepath.Abs(strings.TrimPrefix(m.Control, "unix:"))
	if err != nil {
		return m.Control
	}
	return "unix:" + path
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

// summarize derives State, Severity and Summary from the Problems.
func (o *Overview) summarize(chunkservers int) {
	loud := slices.DeleteFunc(slices.Clone(o.Problems), isMuted)
	o.State, o.Severity = "degraded", problem.Worst(loud)
	switch effects := effectsOf(loud); {
	case len(loud) == 0:
		o.State, o.Summary = "healthy", "Healthy, with "+counted(o.Volumes, "volume")
		if chunkservers > 0 {
			o.Summary += " on " + counted(chunkservers, "chunkserver")
		}
	case effects != "": // the effect on clients comes before its likely cause, which is the first problem
		o.Summary = "Outage: " + effects + "; " + loud[0].What
	default:
		worst := loud[slices.IndexFunc(loud, func(p problem.Problem) bool { return p.Severity == o.Severity })]
		o.Summary = headlines[o.Severity] + ": " + worst.What
	}
	if len(loud) > 1 {
		o.Summary += ", and " + counted(len(loud)-1, "more problem")
	}
	if muted := len(o.Problems) - len(loud); muted > 0 {
		o.Summary += "; " + counted(muted, "muted problem")
	}
	o.Summary += "."
}

var headlines = map[problem.Severity]string{problem.Planned: "Degraded as planned", problem.Degraded: "Degraded", problem.Outage: "Outage"}

// effectsOf says which IO waits, "" if none does.
func effectsOf(all []problem.Problem) string {
	var parts, stalled []string
	withoutQuorum := 0
	for _, p := range all {
		switch p.Kind {
		case problem.NoQuorum:
			withoutQuorum += p.Facts.Copysets
		case problem.VolumeStalled:
			stalled = append(stalled, p.Subject.Name)
		}
	}
	if withoutQuorum > 0 {
		parts = append(parts, "no quorum in "+counted(withoutQuorum, "copyset"))
	}
	if len(stalled) == 1 {
		parts = append(parts, "volume "+stalled[0]+" stalls")
	} else if len(stalled) > 1 {
		parts = append(parts, counted(len(stalled), "volume")+" stall")
	}
	return strings.Join(parts, ", and ")
}

func counted(n int, thing string) string {
	if n == 1 {
		return "1 " + thing
	}
	return fmt.Sprintf("%d %ss", n, thing)
}
