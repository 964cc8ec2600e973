package nbd

import (
	"cmp"
	"context"
	"io"
	"log/slog"
	"net"
	"time"

	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/stream"
)

// Options of NewServer. The zero value works.
type Options struct {
	// HandshakeTimeout is how long a client may take for each step of the handshake.
	HandshakeTimeout time.Duration
	// StallTimeout is how long a client may go without progress in the middle
	// of a request or of taking its replies.
	StallTimeout time.Duration
	// MaxConnections bounds the clients of each listener; more are refused. As many
	// again may be in the handshake.
	MaxConnections int
	Logger         *slog.Logger
	// Mirrors, if set, serves the connections that ask for OptMirror.
	Mirrors func(context.Context, io.ReadWriteCloser, MirrorPeer)
	// Admit, if set, judges each client without a certificate. An error refuses it everything but STARTTLS, and is
	// shown to it. listener is the address of the listener that has accepted it.
	Admit func(listener net.Addr, client net.Conn) error
	// Refused, if set, is told of each client with a certificate that asks for a volume without the right to it.
	Refused func(client, remote, volume string)
}

// Defaults of Options.
const (
	DefaultHandshakeTimeout = 10 * time.Second
	DefaultStallTimeout     = 60 * time.Second
	DefaultMaxConnections   = 1024
)

// Limits of the transmission phase, in bytes.
const (
	// maxPayload is the largest read or write, as advertised.
	maxPayload = 32 << 20
	// maxServed is the largest that is served: libnbd 1.14 sends as much,
	// whatever is advertised. It is also the largest payload of a refused request
	// that is read and dropped; a client that sends more loses its connection.
	maxServed = 64 << 20
)

// strangerLines failed handshakes are logged at once, and then one a second.
const strangerLines = 50

// Server serves the exports of a gateway on any number of listeners.
type Server struct {
	*stream.Server
	gateway *gateway.Gateway
	opts    Options
	log     *slog.Logger
	names   exportNames
	// strangers bounds the lines that failed handshakes add to the log: anybody can cause them.
	strangers *rate.Limiter
	handOver  handOver
}

// NewServer returns a server without listeners. Shutdown ends it.
func NewServer(g *gateway.Gateway, o Options) *Server {
	o.HandshakeTimeout = cmp.Or(o.HandshakeTimeout, DefaultHandshakeTimeout)
	o.StallTimeout = cmp.Or(o.StallTimeout, DefaultStallTimeout)
	o.MaxConnections = cmp.Or(o.MaxConnections, DefaultMaxConnections)
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	s := &Server{gateway: g, opts: o, log: o.Logger, names: newExportNames(), strangers: rate.NewLimiter(1, strangerLines)}
	s.Server = stream.NewServer(stream.Options{
		NewClient:      func(c *stream.Conn) stream.Client { return newConn(s, c) },
		MaxConnections: o.MaxConnections,
		StallTimeout:   o.StallTimeout,
		OnTick:         g.LookAfterClients,
		Logger:         o.Logger,
	})
	return s
}
