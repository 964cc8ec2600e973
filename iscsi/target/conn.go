package target

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/gateway/stream"
	"github.com/opencurve/curve-nbd/iscsi"
)

// conn is one connection, which carries a login and then a session. Its reader goroutine (Serve) owns every field whose
// comment does not say otherwise.
type conn struct {
	*stream.Conn
	server *Server
	// ctx ends when the session or the connection ends.
	ctx    context.Context
	cancel context.CancelCauseFunc

	// initiator and target are the names that the login has given.
	initiator, target string
	// asked counts the login requests so far.
	asked  int
	probed bool // the only request was that of a Probe

	// session is set after the login. Check reads it on another goroutine.
	session atomic.Pointer[session]
	// heard is the connection's clock when data last arrived.
	heard atomic.Int64
}

func newConn(s *Server, sc *stream.Conn) *conn {
	c := &conn{server: s, Conn: sc}
	c.ctx, c.cancel = context.WithCancelCause(sc.Context())
	return c
}

// errOver ends a connection whose last answer is sent.
var errOver = errors.New("over")

// Serve implements stream.Client, from the login on.
func (c *conn) Serve() {
	defer c.cancel(nil)
	limit := time.Now().Add(c.server.opts.LoginTimeout)
	c.In.SetDeadline(limit)
	_ = c.Socket.SetWriteDeadline(limit)
	s, err := c.login()
	if err == nil {
		c.In.SetDeadline(time.Time{})
		_ = c.Socket.SetWriteDeadline(time.Time{})
		c.log().Info("initiator logged in", "tsih", s.tsih, "user", s.user)
		err = s.transmit()
		s.end(err)
	}
	c.logEnd(s != nil, err)
}

// log returns a logger with the connection's remote address and, as far as they are known, its initiator and target.
func (c *conn) log() *slog.Logger {
	log := c.server.log.With("remote", c.Remote())
	if c.initiator != "" {
		log = log.With("initiator", c.initiator)
	}
	if c.initiator != "" || c.target != "" { // an empty target then means discovery
		log = log.With("target", c.target)
	}
	return log
}

// logEnd logs why the connection is over.
func (c *conn) logEnd(loggedIn bool, err error) {
	var refused *iscsi.LoginError
	log, warn := c.log(), slog.LevelWarn
	if !loggedIn && !c.server.refusalLog.Allow() {
		warn = slog.LevelDebug
	}
	var cut stream.CutOff
	switch cause := context.Cause(c.Context()); {
	case errors.As(cause, &cut):
		log.Log(c.ctx, warn, "initiator cut off", "reason", cut)
	case cause == stream.ErrCrowded: // there may be thousands
		log.Debug("initiator cut off", "reason", cause)
	case !loggedIn && c.probed:
		log.Debug("the portal was probed", "error", err)
	case errors.Is(err, errOver):
		log.Info("initiator logged out")
	case !loggedIn && errors.As(err, &refused):
		log.Log(c.ctx, warn, "login refused", "status", refused.Status, "reason", refused.Err)
	case !loggedIn && errors.Is(err, os.ErrDeadlineExceeded):
		log.Log(c.ctx, warn, "initiator cut off", "reason", "login took too long", "limit", c.server.opts.LoginTimeout)
	case !loggedIn && c.asked == 0 && (errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || c.Draining()):
		log.Debug("connection ended before a login") // probably a port check
	case !loggedIn && !c.Draining():
		log.Log(c.ctx, warn, "initiator broke its login off", "error", err)
	case errors.Is(err, io.EOF), c.Draining():
		log.Info("initiator left")
	default:
		log.Log(c.ctx, warn, "connection ended", "error", err)
	}
}

// abort is Cut.
func (c *conn) abort(reason string) { c.Cut(reason) }

// Check implements stream.Client. It pings a silent initiator, unless the connection is waiting in the middle of a
// transfer, behind which a ping would queue.
func (c *conn) Check(clock int64) {
	c.Conn.Check(clock)
	if s := c.session.Load(); s != nil && !c.Waiting() {
		s.keepAlive(clock)
	}
}

// logoutGrace is how long an initiator has to log out after it is asked to. Its next login then reaches this gateway's
// successor.
const logoutGrace = 500 * time.Millisecond

// Drain implements stream.Client. It first asks the initiator to log out.
func (c *conn) Drain() {
	if s := c.session.Load(); s != nil {
		s.askLogout()
		time.AfterFunc(logoutGrace, c.Conn.Drain)
		return
	}
	c.Conn.Drain()
}
