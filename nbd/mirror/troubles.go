package mirror

import (
	"cmp"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/internal/problem"
)

// renewWithin is how long before its expiry a mirror's certificate is reported as a problem. It is never renewed
// automatically.
const renewWithin = 14 * 24 * time.Hour

// Troubles lists what is wrong with the mirrors. It does no IO.
func (s *Service) Troubles() (all []backend.Trouble) {
	for _, r := range s.records() {
		if time.Since(r.at) > silence { // a live worker would have renewed the record
			r.Worker = ""
		}
		if !s.hasRetired(r.Record) {
			all = append(all, s.roundProblems(r.Record)...)
			all = append(all, s.backgroundProblems(r.Record)...)
		}
	}
	return all
}

// troubleOf describes a problem of a mirror. The first verb in format gets the names of the mirror's volumes.
func troubleOf(r pairing.Record, kind problem.Kind, since time.Time, do, format string, args ...any) backend.Trouble {
	args = append([]any{strings.Join(r.Names(), ", ")}, args...)
	return backend.TroubleOf(problem.New(kind, problem.Volume.Named(r.Members[0].Name), format, args...).Explained("", do), since)
}

// roundProblems returns the most serious problem that stops or delays a mirror's rounds, if there is one.
func (s *Service) roundProblems(r pairing.Record) []backend.Trouble {
	failure := s.failureOf(r)
	cause := cmp.Or(stateText[r.State], failure)
	switch {
	case isRefused(r), r.State == pairing.Doubtful, r.State == pairing.Promoting && r.Worker == "":
		return []backend.Trouble{troubleOf(r, problem.MirrorStopped, time.Time{}, cause, "the mirror of %s has stopped")}
	case s.lag(r) > allowance(r):
		what := "its last complete round is older than " + allowance(r).String()
		if !r.Whole() {
			what = "its first copy makes no progress"
		}
		do := cmp.Or(cause, "look at `curve-nbd volume mirror list` at the primary; if rounds take too long, raise --bps or --every")
		return []backend.Trouble{troubleOf(r, problem.MirrorBehind, r.Fresh.Add(allowance(r)), do, "the mirror of %s is behind: %s", what)}
	case failure != "":
		return []backend.Trouble{troubleOf(r, problem.MirrorFailing, time.Time{}, failure, "the rounds of the mirror of %s fail")}
	}
	return nil
}

// backgroundProblems returns the problems that a mirror can have even while its rounds arrive.
func (s *Service) backgroundProblems(r pairing.Record) (all []backend.Trouble) {
	s.mu.Lock()
	expires := s.known[r.ID].expiryFor(r.Peer)
	s.mu.Unlock()
	wayBack := s.wayBackError(r.ID)
	if r.State == pairing.Primary && r.WayBack != "" {
		wayBack = "the secondary reports: " + r.WayBack
	}
	if wayBack != "" {
		all = append(all, troubleOf(r, problem.MirrorFailing, time.Time{}, wayBack, "the way back of the mirror of %s does not work"))
	}
	if len(r.Lacking) > 0 {
		all = append(all, troubleOf(r, problem.MirrorFailing, time.Time{}, "they are damaged, or it has too many: remove them here, and run `curve-nbd volume mirror sync`",
			"the secondary of %s lacks some snapshots, such as %s", strings.Join(r.Lacking, " and ")))
	}
	for _, c := range []struct {
		end         int64
		whose, cure string
	}{
		{expires, "this site", "get a new one with `curve-nbd cert client` at the other site, and repeat `volume mirror set --to` here"},
		{r.Other.Expires, "the other site", "make a new one with `curve-nbd cert client` here, and repeat `volume mirror set --to` there"},
	} {
		end := time.Unix(c.end, 0)
		if left := end.Sub(s.Now()); c.end != 0 && left < 0 {
			all = append(all, troubleOf(r, problem.CertificateExpired, end, c.cure, "the mirror of %s: the certificate of %s has expired at %s", c.whose, timeText(end)))
		} else if c.end != 0 && left < renewWithin {
			all = append(all, troubleOf(r, problem.CertificateExpiring, time.Time{}, c.cure, "the mirror of %s: the certificate of %s expires at %s", c.whose, timeText(end)))
		}
	}
	return all
}
