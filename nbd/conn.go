package nbd

import (
	"context"
	"crypto/x509"
	"errors"
	"io"
	"os"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/stream"
	"github.com/opencurve/curve-nbd/volume"
)

// conn is one client. Its reader goroutine (Serve) owns every field that has no
// other comment.
type conn struct {
	*stream.Conn
	server *Server

	format format
	// sealed says that the connection uses TLS.
	sealed bool
	// client is the name in the client's certificate, "" without TLS. The watchdog reads certificate.
	client      string
	certificate atomic.Pointer[x509.Certificate]
	// judged says that Options.Admit has been asked, and unwelcome is its answer.
	judged    bool
	unwelcome error
	// readOnly: the client may not write. stay is for the watchdog.
	readOnly bool
	stay     atomic.Pointer[stay]
	// isProcess says that the client is known by its process. wrote and disconnected say that it has sent a change, and
	// NBD_CMD_DISC.
	isProcess, wrote, disconnected bool
	// handle is set once the handshake has picked an export.
	handle *gateway.Handle
	// siblings, if not nil, are the client's connections, this one among them. over is
	// closed when no request of this one is under way.
	siblings *Siblings
	over     chan struct{}
	hung     hangUp
	attached bool // by Attach
	// movable says that the connection can be passed on to a successor. Drain reads it.
	movable atomic.Bool
	// contexts are the meta contexts that were agreed on. Their ids count from 1.
	contexts []metaContext

	// inline is the request that the reader serves by itself.
	inline volume.Request
	batch  batch
	served tallies

	statuses statuses

	writer stream.Writer[*task]
	// vecs are what Send writes, on the writer's goroutine; now what SendNow does, which
	// Output.Lock guards.
	vecs, now [][]byte
	// detached is the socket after Attachment.Detach.
	detached *os.File
}

func newConn(s *Server, sc *stream.Conn) *conn {
	c := &conn{server: s, Conn: sc}
	c.writer.Init(c)
	return c
}

// Serve implements stream.Client, from the greeting on.
func (c *conn) Serve() {
	log := c.server.log.With("remote", c.Remote())
	err := c.handshake()
	stranger := err != nil
	if c.client != "" {
		log = log.With("client", c.client)
	}
	if err == nil {
		log = log.With("volume", c.handle.Info().Name)
		log.Debug("client attached", "structured", c.format.structured, "extended", c.format.extended)
		c.noteMovable()
		err = c.transmit()
	}
	var state *agreement
	if err == stream.ErrInterrupted && !c.attached {
		state, err = c.agreement()
	}
	if c.handle != nil {
		c.finish()
	}
	if err == stream.ErrInterrupted {
		err = c.detach()
	} else if err == nil && state != nil {
		err = c.passOn(state)
	}
	var cut stream.CutOff
	switch cause := context.Cause(c.Context()); {
	case errors.As(cause, &cut):
		log.Warn("client cut off", "reason", cut)
	case cause == stream.ErrCrowded: // there may be thousands
		log.Debug("client cut off", "reason", cause)
	case err == nil, errors.Is(err, errHandshakeOver), errors.Is(err, io.EOF), c.Draining():
		log.Debug("client left")
	case stranger && !c.server.strangers.Allow():
		log.Debug("handshake failed", "error", err)
	case errors.Is(err, os.ErrDeadlineExceeded):
		log.Warn("client cut off", "reason", "handshake took too long", "limit", c.server.opts.HandshakeTimeout)
	default:
		log.Info("connection ended", "error", err)
	}
}

// handshake brings the connection to the transmission phase, where an attached one is already.
func (c *conn) handshake() error {
	if c.handle != nil {
		return nil
	}
	if handed, was := c.server.handOver.resuming.LoadAndDelete(c.Socket); was {
		return c.resume(handed.(agreement))
	}
	if err := c.negotiate(c.Context()); err != nil {
		return err
	}
	c.In.SetDeadline(time.Time{})
	return c.Socket.SetWriteDeadline(time.Time{})
}

// finish waits for what is in flight, sends the last replies and releases the export.
func (c *conn) finish() {
	c.batch.reset()
	c.writer.Close()
	c.served.close(c.handle)
	if c.siblings != nil {
		c.siblings.remove(c)
	}
	c.noteEnd()
	c.handle.Release()
}
