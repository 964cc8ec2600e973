package health

import (
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/pki"
)

// certified is a server with its stored record.
type certified struct {
	Server
	subject problem.Subject
}

// certified returns the servers whose certificate is known.
func (e Evidence) certified() (all []certified) {
	for _, m := range e.Cluster.MDS {
		all = append(all, certified{e.Records.server(m.ID, m.Address), problem.MDS.Named(m.ID)})
	}
	for _, c := range e.Cluster.Chunkservers {
		if c.State != string(backend.ServerRetired) {
			all = append(all, certified{e.Records.server(c.ID, c.Address), problem.Chunkserver.Named(c.ID)})
		}
	}
	return slices.DeleteFunc(all, func(s certified) bool { return s.Certificate == nil })
}

func (e Evidence) certificateProblems(now time.Time) (found []problem.Problem) {
	newest := map[problem.SubjectType]time.Time{}
	for _, s := range e.certified() {
		if p := pki.ExpiryProblem(s.Certificate, "of "+s.subject.Name, s.subject, now); p.Kind != "" {
			found = append(found, p)
		}
		if birth := pki.AuthorityBirth(s.Certificate); birth.After(newest[s.subject.Type]) {
			newest[s.subject.Type] = birth
		}
	}
	// For a minute after `cert renew`, chunkservers may well have certificates of a newer authority than every MDS.
	if known, used := newest[problem.MDS], newest[problem.Chunkserver]; !known.IsZero() && used.After(known) && now.Sub(used) >= time.Minute {
		found = append(found, problem.New(problem.AuthorityOutdated, problem.WholeCluster(), "the --tls-dir of the MDS is from before the last `cert renew`").
			Explained("nothing is lost, but other servers may fail to store revocations and to renew their certificates",
				"put a newer backup of it there, or run `curve-nbd cert renew` where an MDS runs"))
	}
	return found
}

// withRefusals corrects the problems of servers that the MDS considers down, but that run with a certificate which the
// cluster refuses.
func (e Evidence) withRefusals(all []problem.Problem) []problem.Problem {
	all = slices.Clone(all)
	for _, s := range e.certified() {
		for i, p := range all {
			if s.Refusal != "" && p.Subject.Name == s.subject.Name && slices.Contains(silences, p.Kind) {
				all[i].Kind = problem.CertificateRefused
				all[i].Do = fmt.Sprintf("it runs, but its certificate %s: to let it in again, start it with a new token of `curve-nbd token create --role %s`", s.Refusal, s.subject.Type)
			}
		}
	}
	return all
}

// silences are the kinds that mean that the MDS does not hear a server.
var silences = []problem.Kind{problem.MDSDown, problem.ChunkserverDown, problem.ChunkserverUnheard, problem.RepairPaused}
