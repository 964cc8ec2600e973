package admin

import (
	"context"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/identity"
	"github.com/opencurve/curve-nbd/backend/topology"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/roster"
)

// certified is a server with the certificate that it shows, nil for none.
type certified struct {
	id, address string
	role        identity.Role
	shown       *x509.Certificate
}

// InspectLinks adds to a status what only new connections tell: old ones outlive their certificates.
func InspectLinks(ctx context.Context, links *identity.Links, status *topology.Status) {
	if status.Err != nil {
		return
	}
	var servers []certified
	for _, m := range status.MDS {
		servers = append(servers, certified{id: m.ID, address: m.Address, role: identity.MDS})
	}
	for _, c := range status.Chunkservers {
		servers = append(servers, certified{id: c.ID, address: c.Address, role: identity.Chunkserver})
	}
	ctx, cancel := context.WithTimeout(ctx, backend.CheckTimeout)
	defer cancel()
	var asking sync.WaitGroup
	for i, s := range servers {
		asking.Go(func() { servers[i].shown = links.Shown(ctx, s.role, s.address) })
	}
	var gateways []roster.Gateway
	asked := *status
	asking.Go(func() { gateways = Gateways(ctx, links, asked) })
	status.Unprotected = Unprotected(ctx, asked)
	asking.Wait()
	status.Upgrade = append(status.Upgrade, gatewayUpgrade(gateways, status.MDS)...)
	status.Warnings = append(status.Warnings, loopbackWarnings(status.Chunkservers)...)
	for _, s := range servers {
		if s.shown != nil {
			explainLockout(status.Problems, s, links.LockedOut(s.shown))
		}
	}
	for _, p := range append(expiring(servers, time.Now()), lostAuthority(servers, time.Now())...) {
		status.State, status.Problems, status.Reasons = "degraded", append(status.Problems, p), append(status.Reasons, p.String())
	}
}

// explainLockout corrects the advice for a server that the MDS takes for down, if why is not "".
func explainLockout(problems []topology.Problem, s certified, why string) {
	for i, p := range problems {
		if why != "" && strings.HasPrefix(strings.ToLower(p.What), fmt.Sprintf("%s %s ", s.role, s.id)) {
			problems[i].Do = fmt.Sprintf("it runs, but its certificate %s: to let it in again, start it with a new token of `curve-nbd token create --role %s`", why, s.role)
		}
	}
}

func expiring(servers []certified, now time.Time) (found []topology.Problem) {
	for _, s := range servers {
		if s.shown == nil {
			continue
		}
		if expiry := identity.Expiry(s.shown, now); expiry != "" {
			found = append(found, topology.Problem{
				What:  fmt.Sprintf("the certificate of %s %s", s.id, expiry),
				Means: "nothing is lost; with an expired certificate, a server gets no new connections and does not start",
				Do:    identity.RenewalHelp,
			})
		}
	}
	return found
}

// lostAuthority finds that chunkservers have certificates of a newer authority than every MDS. For a minute
// after `cert renew`, that means nothing.
func lostAuthority(servers []certified, now time.Time) []topology.Problem {
	newest := map[identity.Role]time.Time{}
	for _, s := range servers {
		if s.shown != nil && identity.AuthorityBirth(s.shown).After(newest[s.role]) {
			newest[s.role] = identity.AuthorityBirth(s.shown)
		}
	}
	known, used := newest[identity.MDS], newest[identity.Chunkserver]
	if known.IsZero() || !used.After(known) || now.Sub(used) < time.Minute {
		return nil
	}
	return []topology.Problem{{
		What:  "the --tls-dir of the MDS is from before the last `cert renew`",
		Means: "nothing is lost, but other servers may fail to store revocations and to renew their certificates",
		Do:    "put a newer backup of it there, or run `curve-nbd cert renew` where an MDS runs",
	}}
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
