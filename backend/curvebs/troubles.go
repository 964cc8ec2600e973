package curvebs

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/onset"
	"github.com/opencurve/curve-nbd/internal/problem"
)

// refusal records an error status of the MDS that makes IO wait. Without a report, the volume would hang for no visible
// reason.
type refusal struct{ onset.Board[struct{}, string] }

// note records the outcome of a call. Errors without a status of the MDS change nothing.
func (r *refusal) note(err error) {
	if status, refuses := errors.AsType[*statusError](err); refuses {
		r.Fail(problem.CurveBSRefusal, struct{}{}, status.text)
	} else if err == nil {
		r.OK(struct{}{})
	}
}

// troubles reports the refusal if it still holds. The message begins with consequence.
func (r *refusal) troubles(volume, consequence string) []backend.Trouble {
	f, lasts := r.Get(struct{}{})
	if !lasts {
		return nil
	}
	p := problem.New(problem.CurveBSRefusal, problem.Volume.Named(volume), "%s: %s", consequence, f.Cause)
	return []backend.Trouble{backend.TroubleOf(p.Explained("", "see `curve_ops_tool status`, and the log of Curve's MDS"), f.Since)}
}

// recordsAwayAfter is longer than an MDS group of curve-nbd takes to fail over.
const recordsAwayAfter = 5 * time.Second

// Troubles reports an unreachable record store, and three kinds of volumes: those whose IO waits for the MDS, those
// that another client has open too, and those whose epoch a chunkserver has not confirmed. The last kind is reported
// even after the volume is closed.
func (c *Cluster) Troubles() (all []backend.Trouble) {
	if since := c.rereading.Load(); since != nil && time.Since(*since) >= recordsAwayAfter {
		p := problem.New(problem.NoMDS, problem.WholeCluster(), "the MDS group of --mds, which has the records for CurveBS, is away").
			Explained("open volumes work, but none can be opened, and backups and mirrors wait", "start that MDS, or mend the network to it")
		all = append(all, backend.TroubleOf(p, *since))
	}
	for _, f := range c.files.all() {
		all = append(all, f.unplaced.troubles(f.name(), fmt.Sprintf("the first write to each GiB of volume %q waits", f.name()))...)
		s := f.session.Load()
		if s.live() {
			all = append(all, s.troubles()...)
		}
		if gaps, since := s.gaps(); !since.IsZero() && time.Since(since) >= gapTimeout {
			p := problem.New(problem.CurveBSFenceGap, problem.Volume.Named(f.name()), "the fence of volume %q has a gap, as %s cannot be told its epoch", f.name(), gaps).
				Explained("it would also refuse the writes of Curve's own client", "bring the chunkserver back or restart it, and check that an MDS runs")
			all = append(all, backend.TroubleOf(p, since))
		}
	}
	return all
}

func (s *session) troubles() []backend.Trouble {
	all := s.unrenewed.troubles(s.file.name(), fmt.Sprintf("writes to volume %q wait, as its lease cannot be renewed", s.file.name()))
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.others) > 0 && time.Since(s.othersSince) >= gapTimeout { // an open that is refused is in the list for a moment
		effect := "its writes fail there until the volume is closed here"
		if s.held {
			effect = "writes wait here, as Curve's own client cannot be fenced if it has opened the volume before its first epoch"
		} else if s.fence.off {
			effect = "both can write to it at the same time"
		}
		p := problem.New(problem.CurveBSShared, problem.Volume.Named(s.file.name()), "volume %q is also open at %s", s.file.name(), describe(s.others)).
			Explained(effect, "unmap it there or here")
		all = append(all, backend.TroubleOf(p, s.othersSince))
	}
	return all
}

// gaps returns the chunkservers that this open still has to tell its epoch, and since when one has failed to answer.
// s may be nil.
func (s *session) gaps() (servers string, since time.Time) {
	if s != nil && !s.fence.off && s.fence.ctx.Err() == nil {
		servers, since = s.fence.gaps()
	}
	return servers, since
}

// finishFences briefly waits for the chunkservers to confirm the epochs that this client has raised, and logs those
// that do not. A chunkserver accepts only the exact epoch that it knows, and Curve's client uses that of the MDS
// without telling the chunkservers. So a server that is left behind fails that client's writes.
func (c *Cluster) finishFences() {
	ctx, cancel := context.WithTimeout(c.life.ctx, askTimeout)
	defer cancel()
	for _, f := range c.files.all() {
		s := f.session.Load()
		if gaps, _ := s.gaps(); gaps == "" {
			continue
		}
		if gaps := s.fence.await(ctx, askTimeout); gaps != "" {
			c.log.Error("chunkservers do not know the volume's epoch, and will refuse the writes of Curve's own client: "+epochAdvice,
				"volume", f.name(), "chunkservers", gaps)
		}
	}
}

// epochAdvice says how chunkservers that have missed an epoch come to know it.
const epochAdvice = "restart them, or run `volume disconnect` while they answer"
