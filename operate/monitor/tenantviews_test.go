package monitor

import (
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
)

func TestTenantIsToldOfTheProblemsThatAffectIt(t *testing.T) {
	for _, c := range []struct {
		kind    problem.Kind
		subject problem.Subject
		want    string
	}{
		{problem.VolumeStalled, problem.Volume.Named("acme/db"), "acme/db"},
		{problem.VolumeStalled, problem.Volume.Named("rival/db"), ""},
		{problem.BackupFailing, problem.BackupPlace.Named("/nas/tenants/acme acme/db/1"), "nas"},
		{problem.BackupFailing, problem.BackupPlace.Named("/nas/tenants/acme2"), ""},
		{problem.NoQuorum, problem.Copysets.Named("1"), "the storage"},
		{problem.DiskFull, problem.Machine.Named("n1"), "the storage"},
		{problem.ChunkserverDown, problem.Chunkserver.Named("cs1"), ""},
	} {
		told, affects := subjectFor(backend.Tenant{Name: "acme", BackupTo: "nas"}, problem.New(c.kind, c.subject, "it fails"))
		if affects != (c.want != "") || affects && told.Name != c.want {
			t.Errorf("%s of %s: %v, %v", c.kind, c.subject.Name, told, affects)
		}
	}
}
