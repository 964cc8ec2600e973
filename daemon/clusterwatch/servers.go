package clusterwatch

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/health"
	"github.com/opencurve/curve-nbd/operate/host/clock"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/operate/roster"
	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/pki"
)

const (
	membersEvery = 2 * time.Second
	// A server is surveyed every surveyEvery, and every recheckEvery while it is down, or its certificate or its clock is a problem.
	surveyEvery  = time.Minute
	recheckEvery = 5 * time.Second
	// surveyedAtOnce bounds the connections of a survey.
	surveyedAtOnce = 16
)

// These are the names under which a server's diagnostics service returns its site, and its time of day in RFC 3339.
const (
	SiteName  = "site"
	ClockName = "clock"
)

// followMembers asks the MDS about themselves until ctx ends.
func (w *Watcher) followMembers(ctx context.Context) {
	defer w.members.Store(nil)
	meta, err := remote.DialMeta(w.Addresses(), remote.MetaOptions{Dialer: w.Links.Dial(pki.MDS)})
	if err != nil {
		return // only without a valid address; the other metrics remain
	}
	defer meta.Close()
	for range waits.NowAndTicks(ctx, membersEvery) {
		if members, err := meta.MDS(ctx); err == nil && ctx.Err() == nil {
			w.members.Store(&members)
		}
	}
}

// gateways returns the gateways that any MDS knows. A gateway that died before this MDS started is known only to the
// other MDS, so each term asks them once. Their entry is used until this MDS hears from that gateway itself.
func (t *term) gateways(ctx context.Context) []roster.Gateway {
	return roster.Known(ctx, t.Roster, valueOf(&t.inherited)...)
}

func (t *term) inheritGateways(ctx context.Context) {
	list, _ := roster.List(ctx, t.Links, t.Addresses()) // an MDS that is down now will have forgotten them when it restarts
	t.inherited.Store(&list)
}

// surveyed is what the last survey of a server has found.
type surveyed struct {
	health.Server
	at time.Time
	// pid and alive are the server's state at that survey. complete is false if something is left to ask or to store.
	pid             int
	alive, complete bool
}

func (s surveyed) certificateState(now time.Time) string {
	switch {
	case s.Certificate == nil:
		return "unknown"
	case now.After(s.Certificate.NotAfter):
		return "expired"
	case pki.Expiry(s.Certificate, now) != "":
		return "expiring"
	}
	return "valid"
}

// surveyTargets returns an empty survey result for each server of a status.
func surveyTargets(status topology.Status) map[string]surveyed {
	all := map[string]surveyed{}
	for _, m := range status.MDS {
		all[m.ID] = surveyed{Server: health.Server{Role: string(pki.MDS), Address: m.Address}, alive: m.State != down}
	}
	for _, c := range status.Chunkservers {
		if c.State != string(backend.ServerRetired) {
			all[c.ID] = surveyed{Server: health.Server{Role: string(pki.Chunkserver), Address: c.Address}, pid: c.PID, alive: !c.Silent && hasReported(c)}
		}
	}
	for _, p := range status.Problems {
		if s, ok := all[p.Subject.Name]; ok && !s.alive && slices.Contains([]problem.Kind{problem.MDSDown, problem.ChunkserverDown, problem.Retiring}, p.Kind) {
			s.SilentSince = p.Since
			all[p.Subject.Name] = s
		}
	}
	return all
}

func hasReported(c topology.Chunkserver) bool { return c.FreeBytes+c.UsedBytes > 0 }

// followServers stores the sites and certificates of all servers in records, until ctx ends. It makes new connections,
// because an old one would still show the certificate with which it was opened. It runs after each evaluation of the
// cluster, in its own goroutine, so that a hung server does not delay the next evaluation.
func (t *term) followServers(ctx context.Context) {
	defer t.surveys.Store(nil)
	for range waits.Each(ctx, t.looked) {
		status, stored, old := valueOf(&t.status), valueOf(&t.records), valueOf(&t.surveys)
		targets := surveyTargets(status)
		next := map[string]surveyed{}
		var mu sync.Mutex // guards next
		var asking errgroup.Group
		asking.SetLimit(surveyedAtOnce)
		for id, is := range targets {
			asking.Go(func() error {
				s := old[id]
				if s.isOutdated(is) {
					s = t.survey(ctx, id, is, stored.Servers[id])
				}
				mu.Lock()
				defer mu.Unlock()
				next[id] = s
				return nil
			})
		}
		_ = asking.Wait() // a failed survey is repeated
		t.surveys.Store(&next)
		for id := range stored.Servers {
			if _, belongs := targets[id]; !belongs && len(status.MDS) > 0 && t.mayWrite.Load() {
				_ = health.ForgetServer(ctx, t.mds, id) // the next round tries again
			}
		}
	}
}

// isOutdated reports whether a server must be surveyed again. The argument is its present state.
func (s surveyed) isOutdated(is surveyed) bool {
	every := surveyEvery
	// The certificates of the MDS are compared with all others after `cert renew`, so they must not lag behind.
	if !is.alive || s.Skew != 0 || s.Role == string(pki.MDS) || s.Certificate != nil && s.certificateState(time.Now()) != "valid" {
		every = recheckEvery
	}
	return !s.complete || s.Address != is.Address || s.pid != is.pid || s.alive != is.alive || time.Since(s.at) > every
}

// survey asks one server, and stores what has changed. Anything that the server does not report keeps its stored value.
func (t *term) survey(ctx context.Context, id string, s surveyed, stored health.Server) surveyed {
	s.at, s.complete = time.Now(), true
	if stored.Address == s.Address {
		s.Site, s.Certificate = stored.Site, stored.Certificate
		if !s.alive {
			s.SilentSince = cmp.Or(stored.SilentSince, s.SilentSince)
		}
	}
	asking, cancel := context.WithTimeout(ctx, t.Scale.Stretch(2*backend.CheckTimeout))
	defer cancel()
	if shown := t.Links.Shown(asking, pki.Role(s.Role), s.Address); shown != nil {
		s.Certificate, s.Refusal = shown, t.Links.LockedOut(shown)
	}
	if s.alive {
		at, shown, err := t.askServer(asking, s.Server)
		if err == nil {
			s.Site, s.Skew = at, skewOf(shown, t.agreedTime(), stored.Skew)
		}
		// A server of an older release will always refuse the call, whereas one that is starting or busy will soon
		// answer.
		s.complete = err == nil || errors.Is(err, backend.ErrDenied) || errors.Is(err, backend.ErrNotFound) || errors.Is(err, backend.ErrNotSupported)
	}
	if !s.Server.Equal(stored) {
		s.complete = t.mayWrite.Load() && health.StoreServer(ctx, t.mds, id, s.Server) == nil && s.complete
	}
	return s
}

// askServer returns the site of a server, and what its clock shows. That is zero if it does not say.
func (w *Watcher) askServer(ctx context.Context, s health.Server) (_ site.Site, shown time.Time, _ error) {
	conn, err := endpoint.Connect(w.Links, pki.Role(s.Role), s.Address)
	if err != nil {
		return site.Site{}, shown, err
	}
	defer conn.Close()
	diagnostics := pb.NewDiagnosticsClient(conn)
	reply, err := diagnostics.GetDiagnostics(ctx, &pb.DiagnosticsRequest{Name: SiteName})
	if err == nil {
		now, _ := diagnostics.GetDiagnostics(ctx, &pb.DiagnosticsRequest{Name: ClockName})
		shown, _ = time.Parse(time.RFC3339Nano, string(now.GetText()))
	}
	return site.Decode(reply.GetText()), shown, pb.FromStatus("server at "+s.Address, err)
}

// agreedTime returns the time of most MDS, or else their median.
func (w *Watcher) agreedTime() time.Time {
	members := valueOf(&w.members)
	if agreed, ok := clock.Majority(members); ok {
		return agreed
	}
	return time.Now().Add(-topology.ClockAhead(members))
}

// skewOf returns health.Server.Skew. It keeps a stored one that is about right, so that the record is not written again.
func skewOf(shown, agreed time.Time, stored time.Duration) time.Duration {
	switch skew := shown.Sub(agreed); {
	case shown.IsZero() || skew.Abs() <= clock.Tolerance:
		return 0
	case stored != 0 && (skew-stored).Abs() <= clock.Tolerance:
		return stored
	default:
		return skew.Round(time.Second)
	}
}
