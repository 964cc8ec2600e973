package health

import (
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/problem"
	"github.com/opencurve/curve-nbd/internal/host/site"
)

// reportedInWords is for a gateway of version 0.3.0, which sends only sentences, and leaves stalls to the reader.
func reportedInWords(r *pb.LoadReport, at site.Site) (found []problem.Problem) {
	for _, text := range r.Problems {
		found = append(found, problem.New(problem.Unclassified, problem.Subject{}, "the gateway on %s: %.1000s", at.Machine, text).
			Explained("", "run `curve-nbd health` on "+harmless(at.Machine)))
	}
	for _, v := range r.Volumes {
		if !v.Throttled && float64(v.Load.GetSlowestSeconds()) > StallAfter.Seconds() {
			found = append(found, problem.New(problem.VolumeStalled, problem.Volume.Named(string(v.Name)), "volume %s stalls at the gateway on %s", v.Name, at.Machine).
				Explained("its requests wait", "run `curve-nbd health` on "+harmless(at.Machine)))
		}
	}
	return Located(found, at)
}
