package admin

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/identity"
	"github.com/opencurve/curve-nbd/backend/topology"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/health"
)

// Inspect adds to a status what the MDS does not judge: where the servers are, their certificates, dead machines and
// gateways, and the mutes. It returns the evidence too.
func Inspect(ctx context.Context, store backend.RecordStore, links *identity.Links, status topology.Status) (topology.Status, health.Evidence) {
	var unprotected []string
	var trying sync.WaitGroup
	trying.Go(func() { unprotected = Unprotected(ctx, status) })
	e := health.Inspect(ctx, store, links, status)
	trying.Wait()
	found := e.Status(time.Now())
	if found.Unprotected = unprotected; status.Err == nil {
		found.Upgrade = append(found.Upgrade, gatewayUpgrade(e.Gateways, status.MDS)...)
		found.Warnings = append(found.Warnings, loopbackWarnings(status.Chunkservers)...)
	}
	return found, e
}

// Unprotected tries each server as a stranger would, and returns the IDs of the servers that answer.
func Unprotected(ctx context.Context, status topology.Status) []string {
	if status.Err != nil {
		return nil // the operator has waited long enough
	}
	ctx, cancel := context.WithTimeout(ctx, backend.CheckTimeout)
	defer cancel()
	open := make([]string, len(status.MDS)+len(status.Chunkservers))
	var trying sync.WaitGroup
	try := func(i int, id, address string) {
		trying.Go(func() {
			if identity.AnswersStrangers(ctx, address) {
				open[i] = id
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
	return slices.DeleteFunc(open, func(id string) bool { return id == "" })
}
