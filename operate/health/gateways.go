package health

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/operate/roster"
)

// StallAfter is how long a request may wait before its volume counts as stalled. A healthy disk takes far less.
const StallAfter = 5 * time.Second

// lostGateways reports the gateways that fell silent without saying that they stop.
func (e Evidence) lostGateways() (found []problem.Problem) {
	for _, g := range e.Gateways {
		if g.State != roster.Down {
			continue
		}
		p := problem.New(problem.GatewayDown, problem.Gateway.Named(g.Machine()), "the gateway on %s is down", g.Machine())
		p.Since, p.Subject.Machine, p.Facts.Volumes = g.SeenAt, g.Machine(), int(g.OpenVolumes)
		if slices.ContainsFunc(e.Gateways, func(other roster.Gateway) bool { return other.Machine() == g.Machine() && other.Owner != g.Owner }) {
			p.What += fmt.Sprintf(": the one called %q", g.Owner)
		}
		means := "it had no volume open, but no client can use it"
		if g.OpenVolumes > 0 {
			means = fmt.Sprintf("its clients have lost their volumes (%d), and wait or get errors; nothing that was acknowledged is lost", g.OpenVolumes)
		}
		found = append(found, p.Explained(means, gatewayRemedy(g.Site, g.Machine())))
	}
	return found
}

// reported returns the problems in the report of a gateway.
func reported(r *pb.LoadReport) []problem.Problem {
	at := site.Site{Machine: cmp.Or(string(r.Host), "unknown host")}
	all := problem.Decode(r.ProblemList).All()
	for i, p := range all {
		if p.Subject.Type == "" { // the list could not be read
			all[i] = Located(all[i:i+1], at)[0]
		}
	}
	return all
}

// StalledVolumes returns the names of the volumes that stall at the gateway of a report.
func StalledVolumes(r *pb.LoadReport) (names []string) {
	for _, p := range reported(r) {
		if p.Kind == problem.VolumeStalled {
			names = append(names, p.Subject.Name)
		}
	}
	return names
}
