package events

import (
	"strings"

	"github.com/opencurve/curve-nbd/backend"
)

// Of returns what a tenant may see of the log: the events of its own calls, and those about its volumes. Of the latter,
// it gets only the time, the action and the name, because the rest may name other tenants.
func (l Log) Of(tenant string) (own Log) {
	for _, e := range l {
		certificate, byTenant := strings.CutPrefix(e.Who, string(Tenant)+" ")
		name, _, _ := strings.Cut(e.Subject, " ")
		switch {
		case byTenant && backend.TenantOfCertificate(certificate) == tenant:
			shown := *e
			shown.Certificate = ""
			own = append(own, &shown)
		case !byTenant && backend.TopDirectory(name) == tenant:
			own = append(own, &Event{ID: e.ID, At: e.At, Source: e.Source, Who: string(e.Source), Action: e.Action, Subject: name, Problem: e.Problem, VolumeID: e.VolumeID})
		}
	}
	return own
}
