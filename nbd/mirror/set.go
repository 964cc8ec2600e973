package mirror

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/gateway/api"
)

// defaultEvery is the time between two rounds of a new mirror.
const defaultEvery = time.Minute

// Settings describe a new mirror, or what changes in one.
type Settings struct {
	Volumes []string
	// To has the URIs of gateways at the other site.
	To   []string
	Pool string
	// Plaintext is that of pairing.Peer.
	Plaintext bool
	// Certificate, Key and Authority are in PEM, and are needed for URIs with TLS.
	Certificate, Key, Authority string
	Every                       *time.Duration
	BPS                         *int64
}

// Set creates or changes a mirror. If the other site refuses a new address, nothing changes.
func (s *Service) Set(ctx context.Context, to Settings) (m api.Mirror, _ error) {
	r, err := s.recordFor(ctx, to)
	if err != nil {
		return m, err
	}
	if len(to.To) > 0 {
		if r.Peer, err = s.peerOf(to.To, r.Names()); err != nil {
			return m, err
		}
		r.Peer.Pool, r.Peer.Certificate, r.Peer.Key, r.Peer.Authority = to.Pool, to.Certificate, to.Key, to.Authority
		r.Peer.Plaintext = to.Plaintext
	}
	apply := func(now *stored) error {
		now.Every, now.BPS, now.Peer = *cmp.Or(to.Every, &now.Every), *cmp.Or(to.BPS, &now.BPS), r.Peer
		now.Tried, now.Pause = time.Time{}, 0
		if len(to.To) > 0 {
			clearFailure(&now.Record)
			now.WayBack = ""
		}
		return now.Check()
	}
	if err = apply(&r); err == nil && len(to.To) > 0 {
		err = s.probe(ctx, r.Record)
	}
	if err == nil && r.version == 0 {
		_, err = s.put(ctx, pairing.Update{Record: r.Record})
	}
	if err != nil {
		return m, err
	}
	return s.command(ctx, to.Volumes[0], apply, func(w *worker) (string, error) {
		// Try to create the secondary's volumes now, so that they exist when the command returns. If that fails, the
		// first round creates them or reports why it cannot.
		r := w.record()
		if r.State != pairing.Primary || len(to.To) == 0 {
			return "", nil
		}
		if _, err := w.ask(w.ctx, r, stepCreate, func(*hello) {}); err == nil {
			return "", w.commit(func(u *pairing.Update) { u.Record.Peer.Answered = true })
		}
		return "", nil
	})
}

// recordFor returns the record of the mirror to which the volumes belong, or a new record that is not stored yet.
func (s *Service) recordFor(ctx context.Context, to Settings) (r stored, _ error) {
	if err := s.checkSupported(); err != nil {
		return r, err
	}
	for i, name := range to.Volumes {
		switch v, err := s.Gateway.Volume(ctx, name); {
		case err != nil:
			return r, err
		case v.State == backend.VolumeSnapshot || slices.Contains(r.Names(), v.Name):
			return r, fmt.Errorf("%w: %q: name each volume once, and no snapshot", backend.ErrInvalid, name)
		case v.Source == backend.FromBackup:
			return r, fmt.Errorf("%w: %q is still being imported or restored: wait for that; see `task list`", backend.ErrBusy, name)
		case i > 0 && v.Mirror != r.ID:
			return r, fmt.Errorf("%w: %q and %q are not in the same mirror, and a mirror keeps its volumes: give each its own, or end it with `volume mirror rm`", backend.ErrExists, to.Volumes[0], name)
		default:
			r.ID, r.Members = v.Mirror, append(r.Members, pairing.Member{Volume: v.ID, Name: v.Name})
		}
	}
	if len(to.To) == 0 && (r.ID == "" || to.Pool != "" || to.Plaintext) {
		return r, fmt.Errorf("%w: say with --to nbds://HOST/VOLUME where the other site is", backend.ErrInvalid)
	} else if r.ID != "" {
		return s.load(ctx, r.ID)
	}
	r.Format, r.ID, r.State, r.Every, r.Fresh = pairing.Format, rand.Text(), pairing.Primary, defaultEvery, s.Now()
	return r, nil
}

// probe asks each gateway of the other site whether it would take the mirror.
func (s *Service) probe(ctx context.Context, r pairing.Record) error {
	var room int64
	for _, name := range r.Names() {
		used, err := s.Gateway.Usage(ctx, name)
		room += used
		if err != nil {
			return err
		}
	}
	for _, gateway := range r.Peer.Gateways {
		r.Peer.Gateways = []string{gateway}
		reply, err := s.ask(ctx, r, stepCheck, func(h *hello) { h.Room = room })
		if err == nil {
			err = s.checkEncrypted(ctx, r, gateway, reply)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
