package health

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/operate/endpoint"
)

// ClockProblem returns the problem of a machine whose clock is ahead of the cluster's by so much. host may be "".
func ClockProblem(machine, host string, skew time.Duration) problem.Problem {
	const day = 24 * time.Hour
	by, direction, called := skew.Abs().Round(time.Second).String(), "ahead of", machine
	if skew.Abs() >= 3*day {
		by = fmt.Sprint(int64(skew.Abs().Round(day)/day), " days")
	}
	if skew < 0 {
		direction = "behind"
	}
	if host != "" && host != machine {
		called += " (" + host + ")"
	}
	p := problem.New(problem.ClockSkew, problem.Machine.Named(machine), "the clock of %s is %s %s the cluster's", called, by, direction)
	p.Subject.Machine = machine
	return p.Explained("nothing is deleted or locked out because of it, but the times that it records are wrong, and S3 may refuse it",
		"run NTP on all machines: `timedatectl` shows whether it works")
}

// clockProblems reports each machine with a server whose clock disagrees.
func (e Evidence) clockProblems() (found []problem.Problem) {
	seen := map[[2]string]bool{}
	for _, id := range slices.Sorted(maps.Keys(e.Records.Servers)) {
		s := e.Records.Servers[id]
		host := endpoint.Host(s.Address)
		// A gateway alone, which has no list of servers, reports only its own problems.
		if key := [2]string{s.Site.Machine, host}; s.Skew != 0 && !seen[key] && len(e.Cluster.MDS) > 0 {
			seen[key], found = true, append(found, ClockProblem(cmp.Or(s.Site.Machine, host), host, s.Skew))
		}
	}
	return found
}
