// Package clusterwatch evaluates the cluster once a second in the leading MDS, as `cluster status` does, and exports
// the result as metrics.
//
// Failovers, repairs and problems are not calls, so no interceptor can record them. The package finds them by comparing
// each evaluation with the previous one, and records the differences as events. While nothing changes, it writes
// nothing to the metadata.
package clusterwatch

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/events"
	"github.com/opencurve/curve-nbd/operate/health"
	"github.com/opencurve/curve-nbd/operate/roster"
	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/storage/mds"
)

const (
	evaluateEvery = time.Second
	// settling is how long after the start of a term other MDS may still be starting.
	settling = 10 * time.Second
)

// Watcher is a prometheus.Collector. It has metrics while Run runs and this MDS leads.
type Watcher struct {
	// Current is mds.Terms.Current, and Addresses lists all MDS.
	Current   func(context.Context) (*mds.MDS, error)
	Addresses func() []string
	Links     *pki.Links
	Events    *events.Writer
	Keeper    *events.Keeper
	Roster    pb.RosterServer
	Rates     pb.RatesServer
	Scale     timing.Scale

	// These are nil unless this MDS leads.
	status   atomic.Pointer[topology.Status]
	members  atomic.Pointer[[]backend.MDSInfo]
	surveys  atomic.Pointer[map[string]surveyed]
	problems atomic.Pointer[[]problem.Problem]
}

// term is the state of a Watcher for one period in which its MDS leads.
type term struct {
	*Watcher
	mds *mds.MDS
	// looked wakes followServers after each evaluation of the cluster.
	looked chan struct{}
	// mayWrite is set once the chunkservers have reported. Only a chunkserver can tell the MDS that its metadata are
	// stale, so nothing is written before that.
	mayWrite  atomic.Bool
	records   atomic.Pointer[health.Records]
	inherited atomic.Pointer[[]roster.Gateway]
}

// Problems returns the problems of the whole installation while this MDS leads, and else nil.
func (w *Watcher) Problems() []problem.Problem { return valueOf(&w.problems) }

// Run watches until ctx ends.
func (w *Watcher) Run(ctx context.Context) {
	former := "" // the address of the MDS that has led before
	for range waits.NowAndTicks(ctx, evaluateEvery) {
		var other *backend.OtherMDSError
		if m, err := w.Current(ctx); err == nil {
			w.watchTerm(ctx, m, former)
			former = ""
		} else if errors.As(err, &other) && other.Address != "" {
			former = other.Address
		}
	}
}

func (w *Watcher) watchTerm(ctx context.Context, m *mds.MDS, former string) {
	ctx, cancel := context.WithCancel(ctx)
	t := &term{Watcher: w, mds: m, looked: make(chan struct{}, 1)}
	var asking sync.WaitGroup // a hung server must not delay the evaluation
	asking.Go(func() { w.followMembers(ctx) })
	asking.Go(func() { t.followServers(ctx) })
	asking.Go(func() { t.inheritGateways(ctx) })
	defer asking.Wait()
	defer cancel()
	defer w.status.Store(nil)
	defer w.problems.Store(nil)

	began, witnessed := time.Now(), false
	var before topology.Status
	gateways, reader := gatewayStates{}, health.NewRecordsReader(m)
	journal := health.Journal{Store: m, Who: "cluster", Owner: "cluster", Add: w.Events.Add}
	for range waits.NowAndTicks(ctx, evaluateEvery) {
		if current, _ := w.Current(ctx); current != m {
			return
		}
		after, err := w.evaluate(ctx, m)
		w.status.Store(after)
		if err != nil {
			w.problems.Store(nil)
			continue
		}
		problems := t.findProblems(ctx, *after, reader)
		if t.mayWrite.Load() {
			if former != "" && (leaderOf(after) != "" || time.Since(began) >= settling) { // the list of the MDS may come later
				w.Events.Add(happened(began, "mds elected", leaderOf(after), "it takes over from "+former))
				former = ""
			}
			for _, e := range append(changes(&before, after, time.Now()), gateways.update(roster.Known(ctx, w.Roster), time.Now())...) {
				w.Events.Add(e)
			}
			if time.Since(began) >= settling {
				journal.Note(ctx, problems, time.Now())
			}
		}
		witnessed = witnessed || slices.ContainsFunc(after.Chunkservers, func(c topology.Chunkserver) bool { return c.Copysets > 0 && !c.Silent })
		// Without copysets there are no witnesses, and it is enough that every chunkserver has reported.
		t.mayWrite.Store(witnessed || len(after.Chunkservers) > 0 && !slices.ContainsFunc(after.Chunkservers, func(c topology.Chunkserver) bool { return !hasReported(c) }))
		waits.Wake(t.looked)
		before = *after
		if time.Since(began) < settling {
			before.MDS = nil
		}
	}
}

// findProblems updates Watcher.Problems. It returns those of the cluster's servers, without the ones that gateways
// report, since each gateway records the events of these itself.
func (t *term) findProblems(ctx context.Context, status topology.Status, reader *health.RecordsReader) []problem.Problem {
	ctx, cancel := context.WithTimeout(ctx, backend.CheckTimeout)
	defer cancel()
	stored, _ := reader.Read(ctx) // after an error, it returns the last records
	t.records.Store(&stored)
	e := health.Evidence{Cluster: status, Gateways: t.gateways(ctx), Records: stored}
	ofServers := e.Problems(time.Now())
	loads, _ := t.Rates.ListLoads(ctx, &pb.ListLoadsRequest{}) // it reads its memory
	e.Reports = loads.GetGateways()
	t.problems.Store(new(e.Problems(time.Now())))
	return ofServers
}

func (w *Watcher) evaluate(ctx context.Context, m *mds.MDS) (*topology.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, backend.CheckTimeout)
	defer cancel()
	if err := m.AwaitSurvey(ctx); err != nil {
		return nil, err
	}
	servers, err := m.Servers(ctx)
	if err != nil {
		return nil, err
	}
	copysets, err := m.Copysets(ctx)
	if err != nil {
		return nil, err
	}
	status := topology.Judge(valueOf(&w.members), servers, copysets, m.Notes())
	return &status, nil
}

func leaderOf(s *topology.Status) string {
	if i := slices.IndexFunc(s.MDS, func(m topology.MDS) bool { return m.Leader }); i >= 0 {
		return s.MDS[i].ID
	}
	return ""
}

func valueOf[T any](p *atomic.Pointer[T]) (value T) {
	if stored := p.Load(); stored != nil {
		return *stored
	}
	return value
}
