package admin

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/operate/health"
	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/pki"
)

// Inspect adds to a status what the MDS does not evaluate: the servers' sites and certificates, dead machines and
// gateways, and the mutes. It also returns the evidence.
func Inspect(ctx context.Context, store backend.RecordStore, links *pki.Links, status topology.Status) (topology.Status, health.Evidence) {
	var unprotected, silent []string
	var trying sync.WaitGroup
	trying.Go(func() { unprotected, silent = Unprotected(ctx, status) })
	e := health.Inspect(ctx, store, links, status)
	trying.Wait()
	found := e.Status(time.Now())
	found.Unprotected = unprotected
	if status.Err == nil {
		found.Upgrade = append(found.Upgrade, gatewayUpgrade(e.Gateways, status.MDS)...)
		found.Warnings = append(found.Warnings, loopbackWarnings(status.Chunkservers)...)
	}
	for _, id := range silent {
		if !slices.ContainsFunc(found.Problems, func(p problem.Problem) bool { return p.Subject.Name == id }) {
			found.Warnings = append(found.Warnings, id+" has not answered this machine in time, so it is not known whether it requires TLS")
		}
	}
	return found, e
}

// Unprotected connects to each server without TLS. It returns the IDs of the servers that answer, and of those that
// neither answer nor refuse.
func Unprotected(ctx context.Context, status topology.Status) (open, silent []string) {
	if status.Err != nil {
		return nil, nil // the operator has waited long enough
	}
	ctx, cancel := context.WithTimeout(ctx, timing.Scale(status.TimeScale).Stretch(backend.CheckTimeout))
	defer cancel()
	open = make([]string, len(status.MDS)+len(status.Chunkservers))
	silent = make([]string, len(open))
	var trying sync.WaitGroup
	try := func(i int, id, address string) {
		trying.Go(func() {
			if pki.AnswersWithoutTLS(ctx, address) {
				open[i] = id
			} else if ctx.Err() != nil {
				silent[i] = id
			}
		})
	}
	for i, m := range status.MDS {
		try(i, m.ID, m.Address)
	}
	for i, c := range status.Chunkservers {
		try(len(status.MDS)+i, c.ID, c.Address)
	}
	trying.Wait()
	isEmpty := func(id string) bool { return id == "" }
	return slices.DeleteFunc(open, isEmpty), slices.DeleteFunc(silent, isEmpty)
}
