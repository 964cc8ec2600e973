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

// conn is one connection: a login, then its session. Its reader goroutine (Serve)
// owns every field that has no other comment.
type conn struct {
	*stream.Conn
	server *Server
	// ctx ends with the connection, and before it when the session has ended.
	ctx    context.Context
	cancel context.CancelCauseFunc

	// initiator and target are what the login has said of itself; asked are its
	// requests so far.
	initiator, target string
	asked             int
	probed            bool // only a Probe has come

	// session is there after the login; the watchdog reads it.
	session atomic.Pointer[session]
	// heard is the clock when something last came.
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
	c.sayEnd(s != nil, err)
}

// log is for what is said of the connection: where it comes from, and who it is as far
// as that is known.
func (c *conn) log() *slog.Logger {
	log := c.server.log.With("remote", c.Remote())
	if c.initiator != "" {
		log = log.With("initiator", c.initiator)
	}
	if c.initiator != "" || c.target != "" { // "" is discovery then
		log = log.With("target", c.target)
	}
	return log
}

// sayEnd logs why the connection is over.
func (c *conn) sayEnd(loggedIn bool, err error) {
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
		log.Debug("connection ended before a login") // somebody looks whether the port is open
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

// Check implements stream.Client: it asks a silent initiator whether it is there. One that
// is slow to send or to take something is; a ping would wait for its turn.
func (c *conn) Check(clock int64) {
	c.Conn.Check(clock)
	if s := c.session.Load(); s != nil && !c.Waiting() {
		s.keepAlive(clock)
	}
}

// logoutGrace is how long initiators that are asked to log out may take, so that
// their next login finds the gateway that comes after this one.
const logoutGrace = 500 * time.Millisecond

// Drain implements stream.Client: it has the initiator log out first.
func (c *conn) Drain() {
	if s := c.session.Load(); s != nil {
		s.askLogout()
		time.AfterFunc(logoutGrace, c.Conn.Drain)
		return
	}
	c.Conn.Drain()
}
