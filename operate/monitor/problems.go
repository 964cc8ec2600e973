package monitor

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/health"
	"github.com/opencurve/curve-nbd/operate/topology"
)

// freshTimeout is how long a command waits for the cluster's part of the problems.
const freshTimeout = 5 * time.Second

// findings are the problems of the installation, with what they were made of.
type findings struct {
	problems []problem.Problem
	own      loaded[api.Status]
	// judged is the health of this gateway alone, with one reason for each of its problems.
	judged  api.Health
	cluster loaded[topology.Status]
	load    loads
}

// find gathers the problems of the whole installation.
func (m *Monitor) find(ctx context.Context, q query) (f findings) {
	var e health.Evidence
	var asking sync.WaitGroup
	var unlisted error
	others, cancel := context.WithTimeout(ctx, freshTimeout)
	defer cancel()
	asking.Go(func() { e.Records = m.records.latest(others, q.fresh).value })
	asking.Go(func() { f.load = m.loads.latest(others, q.fresh).value })
	if m.Store.Cluster != nil {
		asking.Go(func() { f.cluster = m.cluster.latest(others, q.fresh) })
		asking.Go(func() {
			list := m.gateways.latest(others, q.fresh)
			e.Gateways = list.value
			if !errors.Is(list.err, backend.ErrNotSupported) {
				unlisted = list.err
			}
		})
	}
	f.own = m.glances.latest(ctx, q.fresh)
	f.judged = api.HealthOf(f.own.value, m.Serving(), q.stallAfter)
	e.Own = health.Located(slices.Concat(f.judged.Problems, m.diskProblems()), m.Site)
	noMDS := slices.ContainsFunc(e.Own, isNoMDS)
	if noMDS {
		cancel() // the other answers would only be late errors
	}
	asking.Wait()
	switch err := f.cluster.err; {
	case err == nil && !noMDS:
		e.Cluster, e.Reports = f.cluster.value, f.load.others
	case !noMDS && errors.Is(err, backend.ErrUnreachable) && err != errLoading:
		e.Gateways, e.Own = nil, append(e.Own, topology.NoMDS(err).From(f.cluster.at))
	default: // the last known status of the cluster may be out of date
		e.Gateways = nil
	}
	for _, err := range []error{f.own.err, f.cluster.err, unlisted} {
		if err != nil && !slices.ContainsFunc(e.Own, isNoMDS) {
			e.Own = append(e.Own, m.staleProblem(err))
			break
		}
	}
	f.problems = e.Problems(time.Now())
	return f
}

func isNoMDS(p problem.Problem) bool { return p.Kind == problem.NoMDS }

// staleProblem returns the problem for figures that could not be renewed, so that they do not look healthy.
func (m *Monitor) staleProblem(err error) problem.Problem {
	p := problem.New(problem.ViewStale, problem.Subject{}, "the figures cannot be renewed: %v", err).
		Explained("problems may be missing from this list", "ask again; if it lasts, see `curve-nbd cluster status` and the gateway's log")
	return health.Located([]problem.Problem{p}, m.Site)[0]
}

// health answers the view "health". It always has all problems. State and Reasons count those of the whole installation
// only if the query asks for that, because scripts rely on them to tell whether this one gateway works.
func (m *Monitor) health(ctx context.Context, q query) (api.Health, error) {
	f := m.find(ctx, q)
	h := api.Health{State: "healthy", Reasons: []string{}, Warnings: f.own.value.Warnings, Severity: problem.Worst(f.problems), Problems: f.problems}
	if q.cluster {
		h.Warnings = slices.Compact(slices.Sorted(slices.Values(slices.Concat(h.Warnings, f.cluster.value.Warnings))))
		for _, p := range slices.DeleteFunc(slices.Clone(f.problems), isMuted) {
			p.What = p.String()
			h.Reasons = append(h.Reasons, p.Sentence())
		}
	} else if f.own.at.IsZero() {
		return h, f.own.err
	} else {
		for i, own := range health.Located(f.judged.Problems, m.Site) {
			if !slices.ContainsFunc(f.problems, func(p problem.Problem) bool { return p.Key() == own.Key() && isMuted(p) }) {
				h.Reasons = append(h.Reasons, f.judged.Reasons[i])
			}
		}
	}
	if len(h.Reasons) > 0 {
		h.State = "degraded"
	}
	return h, nil
}

func isMuted(p problem.Problem) bool { return p.MutedUntil != "" }

// review locates problems of this gateway, and applies the mutes. It does not wait for metadata that do not answer.
func (m *Monitor) review(own []problem.Problem) []problem.Problem {
	e := health.Evidence{Own: health.Located(own, m.Site)}
	if slices.ContainsFunc(own, isNoMDS) {
		e.Records = m.records.peek().value
	} else if len(own) > 0 {
		e.Records = m.records.get().value
	}
	return e.Problems(time.Now())
}

// Reviewed returns a gateway's status whose troubles have their subject, and say whether they are muted.
func (m *Monitor) Reviewed(s gateway.Status) gateway.Status {
	all := m.review(problemsOf(s.Troubles))
	for i, p := range health.Located(problemsOf(s.Troubles), m.Site) {
		if j := slices.IndexFunc(all, func(reviewed problem.Problem) bool { return reviewed.Key() == p.Key() }); j >= 0 {
			p.Subject, p.MutedUntil = all[j].Subject, all[j].MutedUntil
		}
		s.Troubles[i].Problem = p
	}
	return s
}

func problemsOf(troubles []gateway.Trouble) (all []problem.Problem) {
	for _, t := range troubles {
		all = append(all, t.Problem)
	}
	return all
}

// ownProblems returns what is wrong at this gateway, without asking anybody.
func (m *Monitor) ownProblems() []problem.Problem {
	return append(api.HealthOf(statusOf(m.Gateway.Glance()), true, health.StallAfter).Problems, m.diskProblems()...)
}

// OwnProblems returns the problems for this gateway's metrics.
func (m *Monitor) OwnProblems() []problem.Problem { return m.review(m.ownProblems()) }

// reportedProblems returns the problems that other gateways are to show. It omits NoMDS, since a gateway that reads the
// report has reached an MDS.
func (m *Monitor) reportedProblems() []problem.Problem {
	return health.Located(slices.DeleteFunc(m.ownProblems(), isNoMDS), m.Site)
}

func statusOf(s gateway.Status) api.Status { return api.StatusOf(control.StatusOf(s), nil) }

// journalProblems records events when problems of this gateway begin and end. The leading MDS does that for the
// cluster.
func (m *Monitor) journalProblems(ctx context.Context) {
	journal := health.Journal{Store: m.Store.Meta, Who: "gateway", Owner: m.Rates.Owner, Add: m.Events.Add}
	for range waits.Ticks(ctx, time.Second) {
		journal.Note(ctx, health.Located(m.ownProblems(), m.Site), time.Now())
	}
}

// Mute silences problems of a kind for a while, and returns them. An empty subject means all of that kind, and a
// duration of 0 ends their mutes.
func (m *Monitor) Mute(ctx context.Context, kind problem.Kind, subject string, lasts time.Duration) (muted []problem.Problem, err error) {
	present := m.find(ctx, query{fresh: true, stallAfter: health.StallAfter}).problems
	err = backend.WhileMetaAnswers(ctx, m.Gateway.CheckMeta, func(ctx context.Context) (err error) {
		muted, err = health.Mute(ctx, m.Store.Meta, present, kind, subject, lasts, time.Now())
		return err
	})
	if err == nil {
		m.records.latest(ctx, true) // the page and the metrics of this gateway follow at once
	}
	return muted, err
}
