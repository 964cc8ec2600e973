package vhost

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/onset"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/socket"
	"github.com/opencurve/curve-nbd/volume"
)

// silenceLimit is far more than a client takes to begin its handshake.
const silenceLimit = 5 * time.Second

var errSilent = errors.New("it has connected, but sets up no disk, as QEMU 7.2 does after it has lost a gateway while the guest was paused: " +
	"resume the guest, or pause and resume it")

// Socket is a listener that offers one disk.
type Socket struct {
	server   *Server
	disk     Disk
	listener net.Listener
	log      *slog.Logger
	quota    *volume.Limits
	// complaints bounds the log: a client that is refused comes back every second.
	complaints *rate.Limiter
	accepting  sync.WaitGroup
	// failing has, for each connection, why its volume cannot be opened. The key nil has the last failure of any
	// client.
	failing onset.Board[*conn, error]
}

func (k *Socket) accept() {
	complain := func(err error) {
		if !errors.Is(err, net.ErrClosed) {
			k.complain(fmt.Errorf("cannot accept a connection: %w", err), k.log)
		}
	}
	complain(socket.AcceptEach(k.listener, complain, func(nc net.Conn) {
		if local, isUnix := nc.(*net.UnixConn); isUnix && k.Clients() < k.server.opts.MaxConnections {
			k.server.run(newConn(k, local))
			return
		}
		k.complain(fmt.Errorf("%d clients are connected; serve --max-connections allows no more", k.Clients()), k.log)
		_ = nc.Close()
	}))
}

func (k *Socket) complain(err error, log *slog.Logger) {
	if k.complaints.Allow() {
		log.Warn("a vhost-user client has failed", "error", err)
	}
	k.failing.Fail(problem.VhostFailing, nil, err)
}

func (k *Socket) conns() []*conn { return k.server.which(func(c *conn) bool { return c.socket == k }) }

// Clients is the number of connections.
func (k *Socket) Clients() int { return len(k.conns()) }

// Troubles reports a guest that waits for the volume or for space, and the last failure of a client. That failure is
// reported while a queue is broken, and otherwise for five minutes or until a client starts a queue.
func (k *Socket) Troubles() (found []backend.Trouble) {
	subject := problem.Volume.Named(k.disk.Volume)
	last, lasts := k.failing.Get(nil)
	complaint, first := last.Cause, last.Since
	for _, c := range k.conns() {
		if open, fails := k.failing.Get(c); fails && len(found) == 0 {
			p := problem.New(problem.VolumeStalled, subject, "a virtual machine waits for %s: %v", subject.Name, open.Cause)
			found = append(found, backend.TroubleOf(p.Explained("its requests wait", "mend the cause; the gateway keeps trying"), open.Since))
		}
		for s := range c.eachSlot {
			if short := s.shortage.Load(); short != nil && len(found) == 0 {
				p := problem.New(problem.VolumeStalled, subject, "a virtual machine waits for space on %s: %v", subject.Name, short.cause)
				found = append(found, backend.TroubleOf(p.Explained("its writes wait", "free or add space; the guest then goes on by itself"), short.since))
			}
		}
		if since := c.silentSince.Load(); since != nil && time.Since(*since) > silenceLimit {
			complaint, first, lasts = errSilent, *since, true
		}
		if refusal := c.run.refusal.Load(); refusal != nil {
			complaint, lasts = *refusal, true
		}
		lasts = lasts || c.broken.Load() > 0
	}
	if complaint != nil && lasts {
		p := problem.New(problem.VhostFailing, subject, "a vhost-user client of %s has failed: %v", subject.Name, complaint)
		found = append(found, backend.TroubleOf(p.Explained("that virtual machine cannot use the disk", "mend the cause"), first))
	}
	return found
}

// clearProblem clears the failure of earlier clients, unless one of them still has a broken queue.
func (k *Socket) clearProblem() {
	if !slices.ContainsFunc(k.conns(), func(c *conn) bool { return c.broken.Load() > 0 }) {
		k.failing.OK(nil)
	}
}

// Close closes the listener, answers the requests that were taken, and ends the connections. When ctx ends first, it
// cuts them off. Their clients then send those requests again to the next server.
func (k *Socket) Close(ctx context.Context) error {
	_ = k.listener.Close()
	k.accepting.Wait()
	k.server.forget(k)
	conns := k.conns()
	for _, c := range conns {
		c.drain()
	}
	for _, c := range conns {
		select {
		case <-c.ended:
		case <-ctx.Done():
			for _, c := range conns {
				c.Cut("its socket was closed while requests were in flight")
			}
			return ctx.Err()
		}
	}
	return nil
}
