package mirror

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"time"

	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// A secondary does not use its way back until the day that it is needed, and a primary may send only once a day. So each site
// that has an address asks the other one regularly whether it would be let in, and says what its role is. The check of a
// primary that fails starts a round, which records the cause. A secondary reports its own.
// Each answer says why that site cannot send, so both know it.

const (
	checkEvery = 30 * time.Second
	// checkTimeout leaves the other gateway the time to find that its MDS does not answer.
	checkTimeout = 2 * silence
)

// check is what this gateway has last found of the address of a mirror.
type check struct {
	// address is addressOf the mirror at that time.
	address string
	// at is when the last check or round has ended.
	at time.Time
	// err is nil after a success. Otherwise, all checks have failed since the time since.
	err   error
	since time.Time
	// theirs is why the other site could not send. It is outdated once the record has another Tried than tried.
	theirs string
	tried  time.Time
}

// lasts says whether the check has failed for more than the restart of a gateway.
func (c check) lasts() bool { return c.err != nil && (isRefusal(c.err) || c.at.After(c.since)) }

func addressOf(r pairing.Record) string { return keyOf(r.Peer) + r.Peer.Certificate }

// checkOf returns the zero value unless the present address of a mirror was checked. The caller holds mu.
func (s *Service) checkOf(r pairing.Record) check {
	if c := s.checks[r.ID]; c.address == addressOf(r) {
		return c
	}
	return check{}
}

// checkDueIn leaves the check of a primary to the gateway that has sent its last round. The caller holds mu.
func (s *Service) checkDueIn(r seenRecord) time.Duration {
	idle := r.State == pairing.Primary && r.Whole() && r.Error == "" && r.Worker == "" && r.Gateway == s.Name
	waiting := r.State.Receives() && r.State != pairing.Releasing && !s.onlySends()
	c := s.checkOf(r.Record)
	switch {
	case !idle && !waiting:
		return waits.Forever
	case c.err != nil:
		return retryPause - time.Since(c.at)
	}
	return checkEvery - time.Since(c.at)
}

func (s *Service) check(ctx context.Context, r seenRecord) {
	role := pairing.Secondary
	if r.State == pairing.Primary {
		role = pairing.Primary
	}
	limited, cancel := context.WithTimeout(ctx, time.Duration(len(r.Peer.Gateways))*checkTimeout)
	defer cancel()
	reply, err := s.ask(limited, r.Record, stepCheck, func(h *hello) { h.Role, h.Volumes = role, nil })
	if err == nil && role == pairing.Primary && reply.cannotSend() != r.WayBack {
		r.WayBack = reply.cannotSend()
		_, _ = s.put(ctx, pairing.Update{Record: r.Record, Version: r.version}) // the next check repeats it
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	c := check{address: addressOf(r.Record), at: now, err: err, since: now, theirs: reply.cannotSend(), tried: r.Tried}
	if last := s.checkOf(r.Record); last.err != nil {
		c.since = last.since
	}
	s.checks[r.ID] = c
}

// whyCannotSend says why the rounds of a primary fail or the address of a secondary does not work, or returns "".
func (s *Service) whyCannotSend(id string) string {
	s.mu.Lock()
	r := s.known[id]
	s.mu.Unlock()
	if r.State == pairing.Primary {
		return s.failureOf(r.Record)
	}
	return s.wayBackError(id)
}

// wayBackError says why the address of a secondary does not work, or returns "".
func (s *Service) wayBackError(id string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.known[id]
	if c := s.checkOf(r.Record); r.State.Receives() && c.lasts() {
		return textOf(c.err)
	}
	return ""
}

// noteContact stores what the other site says of itself, and tells it if this one would take no round. It leaves the record
// of a worker alone, since the other site comes again.
func (s *Service) noteContact(ctx context.Context, r stored, h hello) error {
	sends := h.Role == pairing.Primary
	other := pairing.Contact{Rival: sends && r.State == pairing.Primary, Expires: h.Expires}
	// A primary checks only while its rounds work, so an error of this site is then that of an attempt which nobody repeats.
	outdated := sends && h.Round.Name == "" && r.State.Receives() && r.Error != ""
	if (other != r.Other || outdated) && r.Worker == "" && r.version != 0 {
		if outdated {
			clearFailure(&r.Record)
		}
		r.Other = other
		_, _ = s.put(ctx, pairing.Update{Record: r.Record, Version: r.version})
	}
	if sends {
		return checkReceives(r.Record)
	}
	return nil
}

// expiryFor is expiryOf, but parses no certificate that the sighting has.
func (r seenRecord) expiryFor(p pairing.Peer) int64 {
	if p.Certificate == r.Peer.Certificate {
		return r.expires
	}
	return expiryOf(p)
}

// expiryOf returns the end of the certificate that this site shows to a peer, in Unix seconds, or 0 without one.
func expiryOf(p pairing.Peer) int64 {
	block, _ := pem.Decode([]byte(p.Certificate))
	if block == nil {
		return 0
	}
	c, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return 0
	}
	return c.NotAfter.Unix()
}
