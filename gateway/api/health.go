package api

import (
	"fmt"
	"time"
)

// Health says whether a gateway is well.
type Health struct {
	// State is healthy or degraded; Reasons say why it is degraded.
	State   string   `json:"state"`
	Reasons []string `json:"reasons"`
	// Warnings describe the limits of which 80 % are used. They do not change the State.
	Warnings []string `json:"warnings,omitempty"`
}

// HealthOf judges a gateway. Serving says whether it takes new work; a request that has
// waited for longer than stallAfter is a stall.
func HealthOf(s Status, serving bool, stallAfter time.Duration) Health {
	h := Health{State: "healthy", Reasons: []string{}, Warnings: s.Warnings}
	bad := func(format string, args ...any) {
		h.State, h.Reasons = "degraded", append(h.Reasons, fmt.Sprintf(format, args...))
	}
	if !serving {
		bad("the gateway takes no new work: it is starting or shutting down; if that lasts, see its log")
	}
	for _, t := range s.Troubles {
		bad("%v", t)
	}
	for _, e := range s.Exports {
		if e.Lost != "" {
			bad("export %s is lost: %s", e.Name, e.Lost)
		}
		if oldest := e.Oldest(); oldest > stallAfter {
			bad("export %s stalls: its oldest of %d requests has waited for %s%s", e.Name, e.Queued, oldest.Round(time.Millisecond), stallText(e.Stalls, s.CurveBS != nil))
		}
	}
	return h
}

// stallText says what the requests of a cluster's volume wait for.
func stallText(stalls []Stall, onCurveBS bool) (text string) {
	servers := "`curve-nbd cluster status`"
	if onCurveBS {
		servers = "what Curve's tools say of its servers"
	}
	if len(stalls) == 0 {
		return "; it waits for the disk, or for the MDS to allocate space: see the log of the kernel, or " + servers
	}
	for _, s := range stalls[:min(len(stalls), maxStallsTold)] {
		text += fmt.Sprintf("; copyset %d gives no answer since %s: %d wait for %s", s.Copyset, s.Since, s.Requests, s.For)
	}
	if more := len(stalls) - maxStallsTold; more > 0 {
		text += fmt.Sprintf("; and %d more copysets", more)
	}
	return text + "; no acknowledged write is lost; see " + servers
}

// maxStallsTold keeps a reason short where many copysets stall at once.
const maxStallsTold = 3
