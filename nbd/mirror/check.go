package mirror

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"time"

	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// A secondary does not use its address of the primary (the "way back") until the roles are switched, and a primary may
// send only once a day. A wrong address or a revoked certificate would thus go unnoticed until it is needed. So each
// site that has an address regularly asks the other whether it would be admitted, and sends its own role and the expiry
// of its certificate. Two primaries notice each other in the same way.
//
// When a primary's check fails, the primary starts a round, which records the cause. A secondary reports a failed check
// itself. Each answer also says why the answering site cannot send, so both sites know of both failures.

const (
	checkEvery = 30 * time.Second
	// checkTimeout gives the other gateway enough time to find out that its MDS does not answer.
	checkTimeout = 2 * silence
)

// check is the result of this gateway's last check of a mirror's address.
type check struct {
	// address is the value of addressOf that was checked.
	address string
	// at is when the last check or round has ended.
	at time.Time
	// err is the error of the last check, or nil.
	err error
	// since is when the present series of failed checks began.
	since time.Time
	// theirs is the other site's report of why it cannot send, or "".
	theirs string
	// tried is the record's Tried at the time of the check. theirs is outdated once the two differ.
	tried time.Time
}

// isPersistent reports whether the failure is more than a restart of the other gateway: it is a refusal, or at least two checks
// in a row have failed.
func (c check) isPersistent() bool { return c.err != nil && (isRefusal(c.err) || c.at.After(c.since)) }

func addressOf(r pairing.Record) string { return keyOf(r.Peer) + r.Peer.Certificate }

// checkOf returns the last check of a mirror's present address, or the zero value if there is none. The caller holds mu.
func (s *Service) checkOf(r pairing.Record) check {
	if c := s.checks[r.ID]; c.address == addressOf(r) {
		return c
	}
	return check{}
}

// checkDueIn returns the time until this gateway should check a mirror's address. At a primary, only the gateway that
// last worked on the mirror checks, and only while the rounds succeed. The caller holds mu.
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
		_, _ = s.put(ctx, pairing.Update{Record: r.Record, Version: r.version}) // on failure, the next check repeats this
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

// whyCannotSend returns why a primary's rounds fail, or why a secondary's way back does not work, or "".
func (s *Service) whyCannotSend(id string) string {
	s.mu.Lock()
	r := s.known[id]
	s.mu.Unlock()
	if r.State == pairing.Primary {
		return s.failureOf(r.Record)
	}
	return s.wayBackError(id)
}

// wayBackError returns why a secondary's address of the primary does not work, or "".
func (s *Service) wayBackError(id string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.known[id]
	if c := s.checkOf(r.Record); r.State.Receives() && c.isPersistent() {
		return textOf(c.err)
	}
	return ""
}

// noteContact records the other site's role and the expiry of its certificate. It returns an error if that site is a
// primary and this one takes no rounds. While a worker has the record, noteContact stores nothing, because an update
// would end that worker; the other site's next contact brings the same facts.
func (s *Service) noteContact(ctx context.Context, r stored, h hello) error {
	sends := h.Role == pairing.Primary
	other := pairing.Contact{Rival: sends && r.State == pairing.Primary, Expires: h.Expires}
	// A primary checks only while its rounds succeed. So an error that this site still has at a check is left from an
	// attempt that will not be repeated, and nothing else would clear it.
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

// expiryFor is like expiryOf, but returns the cached value if the certificate is the one in r.
func (r seenRecord) expiryFor(p pairing.Peer) int64 {
	if p.Certificate == r.Peer.Certificate {
		return r.expires
	}
	return expiryOf(p)
}

// expiryOf returns when the certificate that this site presents to a peer expires, in Unix seconds, or 0 if there is
// none.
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
