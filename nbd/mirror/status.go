package mirror

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/gateway/api"
)

// stateText explains the states that wait for a command.
var stateText = map[pairing.State]string{
	pairing.Doubtful: "the metadata were restored, and may not know what the volumes hold. After `mds accept-restore`, `volume mirror demote --force` keeps that as a snapshot and " +
		"follows the other site again; if this site was the primary, `volume mirror rm` leaves the volumes as they are",
	pairing.Promoting: "a `volume mirror promote` or `volume mirror rm` has not ended: repeat it",
	pairing.Released:  "the other site has handed the volumes over: run `volume mirror promote`",
}

func timeText(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339)
}

// allowance is the largest lag that is not reported as a problem. It is three intervals, because a round that takes a
// whole interval already causes a lag of two.
func allowance(r pairing.Record) time.Duration { return 3 * max(r.Every, checkpointEvery) }

func (s *Service) lag(r pairing.Record) time.Duration { return max(0, s.Now().Sub(r.Fresh)) }

// hasRetired reports whether this site has handed its volumes over and cannot receive rounds, as on CurveBS.
func (s *Service) hasRetired(r pairing.Record) bool {
	return r.State == pairing.Secondary && s.onlySends()
}

// failureOf returns why the rounds of a mirror do not arrive, or "".
func (s *Service) failureOf(r pairing.Record) string {
	switch {
	case r.State == pairing.Primary && r.Other.Rival && !r.Refused:
		return twoPrimariesText(r)
	case r.State == pairing.Primary && len(r.Peer.Gateways) == 0:
		return noPeer
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if seen := s.known[r.ID]; seen.Nonce == r.Nonce && seen.unrecorded != "" {
		return seen.unrecorded
	}
	if c := s.checkOf(r); r.Error == "" && r.State.Receives() && c.theirs != "" && c.tried.Equal(r.Tried) {
		return "the primary reports: " + c.theirs
	}
	return r.Error
}

func isRefused(r pairing.Record) bool {
	return r.Refused || r.State == pairing.Primary && r.Other.Rival
}

func (s *Service) describe(r pairing.Record) api.Mirror {
	failure := s.failureOf(r)
	m := api.Mirror{
		Volumes: r.Names(), Role: string(pairing.Secondary), State: "ok", To: r.Peer.Gateways, EverySeconds: int64(r.Every.Seconds()), BPS: r.BPS,
		Running: r.Worker != "", SentBytes: r.Sent, Error: cmp.Or(stateText[r.State], failure),
	}
	if r.Whole() {
		m.SyncedAt, m.LagSeconds = timeText(r.AsOf), new(int64(s.lag(r).Seconds()))
	}
	if r.State == pairing.Primary {
		m.Role = string(r.State)
	}
	if others := s.backgroundProblems(r); m.Error == "" && len(others) > 0 {
		m.Error = others[0].What
	}
	switch {
	case s.hasRetired(r):
		m.State, m.LagSeconds = "retired", nil
		m.Error = "the other site has the volumes now, and CurveBS takes no rounds: end the mirror at both sites with `volume mirror rm`"
	case r.State != pairing.Primary && r.State != pairing.Secondary:
		m.State = string(r.State)
	case isRefused(r):
		m.State = "refused"
	case s.lag(r) > allowance(r):
		m.State = "behind"
	case !r.Whole():
		m.State = "copying"
	case failure != "":
		m.State = "failing"
	}
	return m
}

func (s *Service) mirrorOf(ctx context.Context, volume string) (id string, _ error) {
	v, err := s.Gateway.Volume(ctx, volume)
	if v.Mirror == "" && s.onlySends() && s.follower.Refresh(ctx) == nil { // Curve's own tools may have removed the volume
		for _, r := range s.records() {
			if slices.Contains(r.Names(), strings.TrimPrefix(volume, "/")) {
				return r.ID, nil
			}
		}
	}
	if err == nil && v.Mirror == "" {
		err = fmt.Errorf("%w: %q has no mirror: see `volume mirror list`", backend.ErrNotFound, v.Name)
	}
	return v.Mirror, err
}

// List describes the mirror of a volume, or for "" all mirrors.
func (s *Service) List(ctx context.Context, volume string) ([]api.Mirror, error) {
	if volume == "" {
		err := s.follower.Refresh(ctx)
		return s.describeAll(), err
	}
	id, err := s.mirrorOf(ctx, volume)
	if err != nil {
		return nil, err
	}
	r, err := s.load(ctx, id)
	return []api.Mirror{s.describe(r.Record)}, err
}

func (s *Service) records() []seenRecord {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.SortedFunc(maps.Values(s.known), func(a, b seenRecord) int { return cmp.Compare(a.Members[0].Name, b.Members[0].Name) })
}

// Find describes a mirror as this gateway has last read it, or returns nil. It does no IO.
func (s *Service) Find(id string) *api.Mirror {
	s.mu.Lock()
	r, known := s.known[id]
	s.mu.Unlock()
	if known {
		return new(s.describe(r.Record))
	}
	return nil
}

func (s *Service) describeAll() []api.Mirror {
	all := []api.Mirror{}
	for _, r := range s.records() {
		all = append(all, s.describe(r.Record))
	}
	return all
}

var (
	lagMetric  = prometheus.NewDesc("curve_mirror_lag_seconds", "Age of the last complete round of a mirror.", []string{"volume", "role"}, nil)
	sentMetric = prometheus.NewDesc("curve_mirror_round_bytes", "Bytes of the last or the present round of a mirror, for all its volumes.", []string{"volume", "role"}, nil)
)

// Describe implements prometheus.Collector.
func (s *Service) Describe(to chan<- *prometheus.Desc) {
	to <- lagMetric
	to <- sentMetric
}

// Collect implements prometheus.Collector.
func (s *Service) Collect(to chan<- prometheus.Metric) {
	for _, m := range s.describeAll() {
		to <- prometheus.MustNewConstMetric(sentMetric, prometheus.GaugeValue, float64(m.SentBytes), m.Volumes[0], m.Role)
		for _, volume := range m.Volumes {
			if m.LagSeconds != nil {
				to <- prometheus.MustNewConstMetric(lagMetric, prometheus.GaugeValue, float64(*m.LagSeconds), volume, m.Role)
			}
		}
	}
}
