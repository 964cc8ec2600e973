package health

import (
	"context"
	"errors"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/operate/roster"
	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/pki"
)

// Inspect gathers the evidence about a cluster's servers for a command. It fetches their certificates itself, since the
// stored ones may be a minute old.
func Inspect(ctx context.Context, store backend.RecordStore, links *pki.Links, status topology.Status) Evidence {
	e := Evidence{Cluster: status}
	if status.Err != nil {
		return e
	}
	briefly, cancel := context.WithTimeout(ctx, timing.Scale(status.TimeScale).Stretch(backend.CheckTimeout))
	defer cancel()
	var asking sync.WaitGroup
	var mu sync.Mutex // guards shown
	shown := map[string]Server{}
	ask := func(role pki.Role, id, address string) {
		asking.Go(func() {
			if c := links.Shown(briefly, role, address); c != nil {
				mu.Lock()
				defer mu.Unlock()
				shown[id] = Server{Role: string(role), Address: address, Certificate: c, Refusal: links.LockedOut(c)}
			}
		})
	}
	for _, m := range status.MDS {
		ask(pki.MDS, m.ID, m.Address)
	}
	for _, c := range status.Chunkservers {
		ask(pki.Chunkserver, c.ID, c.Address)
	}
	var unlisted, unread error
	asking.Go(func() { e.Gateways, unlisted = roster.List(ctx, links, Answering(status)) })
	e.Records, unread = NewRecordsReader(store).Read(ctx)
	asking.Wait()
	switch {
	case isSilence(unlisted):
		p := problem.New(problem.ViewStale, problem.Subject{}, "the gateways cannot be listed: %v", unlisted)
		e.Own = append(e.Own, p.Explained("a gateway that is down may be missing from this list", askAgain))
	case isSilence(unread):
		p := problem.New(problem.ViewStale, problem.Subject{}, "the records of servers and mutes cannot be read: %v", unread)
		e.Own = append(e.Own, p.Explained("problems of machines and clocks may be missing from this list, and muted ones may be in it", askAgain))
	}
	for id, s := range shown {
		stored := e.Records.server(id, s.Address)
		s.Site, s.Skew = stored.Site, stored.Skew
		shown[id] = s
	}
	e.Records = e.Records.With(shown)
	return e
}

const askAgain = "ask again; if it lasts, see the log of the MDS"

// isSilence reports whether err means that no answer came, as opposed to a refusal.
func isSilence(err error) bool {
	return errors.Is(err, backend.ErrUnreachable) || errors.Is(err, backend.ErrOutcomeUnknown) || errors.Is(err, context.DeadlineExceeded)
}

// Answering returns the addresses of the MDS that answer, and are new enough to know the gateways.
func Answering(status topology.Status) (addresses []string) {
	for _, m := range status.MDS {
		if m.Version != "" {
			addresses = append(addresses, m.Address)
		}
	}
	return addresses
}
