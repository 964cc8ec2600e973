package target

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/internal/dhchap"
	"github.com/opencurve/curve-nbd/internal/nqn"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	"github.com/opencurve/curve-nbd/nvme/internal/wire"
)

// admission is a queue's progress through Connect and authentication. Until the queue is admitted, it opens no volume
// and cannot affect a controller.
type admission struct {
	request  wire.Connect
	admitted bool
	// busy is why a queue that has authenticated could not be admitted. Linux repeats the last command of the
	// authentication, so the connection stays open, and each repetition gets ConnectBusy.
	busy error
	// exchange is the authentication that is under way, and users has the names of the secrets that it accepts.
	exchange *dhchap.Exchange
	users    []string
}

// refusal fails a command with a status, and then ends the connection.
type refusal struct {
	status wire.Status
	result uint64
	error
}

func refuse(status wire.Status, result uint64, format string, args ...any) error {
	return &refusal{status, result, fmt.Errorf(format, args...)}
}

// errNoController allows a retry, since the gateway may have restarted between two queues of a host.
var errNoController = refuse(wire.ConnectInvalid&^wire.NoRetry, wire.WrongController, "an IO queue names a controller that does not exist")

// subsystemFor returns a subsystem if its access list has the host, or else a refusal.
func (s *Server) subsystemFor(name, host string) (*registry.Target, error) {
	t, found := s.registry.Target(name)
	if !found || !t.IsSubsystem() {
		return nil, refuse(wire.ConnectInvalid, wire.WrongSubsystem, "there is no such subsystem: see `curve-nbd target list`")
	} else if _, allowed := t.Sees(host); !allowed {
		return nil, refuse(wire.ConnectHost, 0, "the host is not on the access list: see `curve-nbd acl add`")
	}
	return t, nil
}

// refreshTimeout bounds how long a host waits for changes that were just made at another gateway.
const refreshTimeout = 400 * time.Millisecond

func (s *Server) refresh(ctx context.Context) error {
	if s.opts.Shared != nil && s.unadmitted.Allow() {
		ctx, cancel := timing.Within(ctx, s.opts.Shared, refreshTimeout)
		defer cancel()
		return s.registry.Refresh(ctx)
	}
	return nil
}

// connect serves the command Connect, and returns its result.
func (q *queue) connect(c *wire.Command, data []byte) (result uint64, err error) {
	var stale error
	r, status := wire.DecodeConnect(c, data)
	q.request = r
	switch {
	case status != wire.Success:
		return 0, refuse(status, 0, "its Connect has a wrong length or format")
	case r.Entries < 2 || r.Entries > maxEntries:
		return 0, refuse(wire.ConnectInvalid, wire.WrongEntries, "it asks for a queue of %d entries: use 2 to %d", r.Entries, maxEntries)
	case nqn.Check(r.Host) != nil:
		return 0, refuse(wire.ConnectInvalid, wire.WrongHost, "host name: %w", nqn.Check(r.Host))
	case r.Queue == 0:
		stale = q.server.refresh(q.Context())
	}
	subsystem := new(registry.Target)
	if r.Subsystem != nqn.DiscoveryName {
		if subsystem, err = q.server.subsystemFor(r.Subsystem, r.Host); err != nil && stale != nil { // hosts retry after ConnectBusy
			return 0, refuse(wire.ConnectBusy, 0, "it is not known whether this host was just allowed: %w", stale)
		} else if err != nil {
			return 0, err
		}
	}
	q.id, q.entries = r.Queue, uint64(r.Entries)
	if q.controller, err = q.controllerFor(r); err != nil {
		return 0, err
	} else if len(subsystem.Users) > 0 {
		return uint64(q.controller.id) | wire.MustAuthenticate, nil
	}
	return uint64(q.controller.id), q.admit("")
}

func (q *queue) controllerFor(r wire.Connect) (*controller, error) {
	switch c := q.server.controllers.find(r.Subsystem, r.Controller); {
	case r.Queue == 0 && r.Controller == wire.AnyController:
		return newController(q, r), nil
	case r.Queue == 0:
		return nil, refuse(wire.ConnectInvalid, wire.WrongController, "it asks for a static controller, and all are dynamic")
	case c == nil:
		return nil, errNoController
	case c.host != r.Host:
		return nil, refuse(wire.ConnectInvalid, wire.WrongHost, "an IO queue names the controller of another host")
	case c.hostID != r.HostID && r.HostID != [16]byte{}:
		return nil, refuse(wire.ConnectInvalid, wire.WrongHostID, "an IO queue has another host id than its controller")
	default:
		return c, nil
	}
}

// admit starts the controller of an admin queue, or adds an IO queue to its controller.
func (q *queue) admit(user string) (err error) {
	ctx, cancel := context.WithTimeout(q.Context(), q.server.opts.ConnectTimeout)
	defer cancel()
	switch c := q.controller; {
	case q.id != 0:
		err = q.Admit(func() error { return c.join(q) })
	case c.isDiscovery(): // discovery is open to all, so it keeps only its handshake slot, which others may take
		err = c.start(ctx)
	default:
		c.user.Store(&user)
		if err = q.Admit(func() error { return c.start(ctx) }); err == nil {
			q.log().Info("NVMe host connected", "controller", c.id, "user", user)
		}
	}
	if _, refused := errors.AsType[*refusal](err); refused {
		return err
	} else if err != nil {
		return &refusal{wire.ConnectBusy, 0, err}
	}
	q.admitted = true
	q.setDeadline(time.Time{})
	q.server.connects.WithLabelValues("ok").Inc()
	return nil
}

// authenticate serves Authentication Send and Receive. Every queue authenticates, because the id of a controller is easy
// to guess, and an admitted queue may do so again. The exchange prefers the Diffie-Hellman group ffdhe2048, also accepts
// the null group, and lacks the larger ones.
func (q *queue) authenticate(t *task, c *wire.Command, data []byte) error {
	if c.Dword(10)&^0xff != wire.AuthProtocol || int64(c.Dword(11)) != c.DataLen() || q.controller.isDiscovery() {
		t.status = wire.InvalidField
		return nil
	}
	if q.exchange == nil {
		if err := q.beginExchange(); err != nil {
			return err
		}
	}
	e := q.exchange
	if c.SendsData() {
		e.Put(data)
	} else {
		t.out = e.Take()
	}
	switch over, err := e.Outcome(); {
	case !over:
		return nil
	case err != nil: // the command itself succeeds, and its data has the reason
		return refuse(wire.Success, 0, "authentication has failed: %w", err)
	}
	q.exchange = nil
	if q.admitted {
		q.controller.user.Store(&q.users[e.Proven])
		return nil
	}
	err := q.admit(q.users[e.Proven])
	if r, refused := errors.AsType[*refusal](err); refused && r.status&wire.NoRetry == 0 {
		q.setDeadline(time.Now().Add(q.server.opts.ConnectTimeout))
		q.busy, t.status, err = err, wire.ConnectBusy, nil
	}
	return err
}

func (q *queue) beginExchange() error {
	t, err := q.server.subsystemFor(q.request.Subsystem, q.request.Host)
	if err != nil {
		return err
	}
	q.exchange, q.users = &dhchap.Exchange{Host: q.request.Host, Subsystem: t.Name}, nil
	for _, user := range t.UsersFor(q.request.Host) {
		if err := user.Missing(); err != nil { // the host may have another one
			q.server.opts.Logger.Warn("NVMe user without a secret", "subsystem", t.Name, "error", err)
			continue
		}
		secret, err := dhchap.ParseSecret(user.Secret.RevealForStorage())
		if err != nil {
			return err
		}
		q.exchange.Accepted, q.users = append(q.exchange.Accepted, secret), append(q.users, user.Name)
	}
	if t.Mutual != nil && t.Mutual.Missing() == nil {
		q.exchange.Own = new(dhchap.Secret)
		*q.exchange.Own, err = dhchap.ParseSecret(t.Mutual.Secret.RevealForStorage())
	}
	return err
}
