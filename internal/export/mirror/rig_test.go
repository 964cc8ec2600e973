package mirror

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/embedded"
	"github.com/opencurve/curve-nbd/backend/problem"
	"github.com/opencurve/curve-nbd/backend/testkit"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/nbd"
)

// site is a data directory whose gateway reaches that of the other site through pipes.
type site struct {
	*Service
	t     testing.TB
	other *site
	conns chan net.Conn
	// sent counts the bytes that it has written to its connections. They break when it reaches breakAt.
	sent, breakAt atomic.Int64
}

func (s *site) Accept() (net.Conn, error) {
	if conn, open := <-s.conns; open {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func (s *site) Addr() net.Addr { return &net.UnixAddr{Net: "unix"} }
func (s *site) Close() error   { return nil }

type counted struct {
	net.Conn
	from *site
}

func (c counted) Write(p []byte) (int, error) {
	if limit := c.from.breakAt.Load(); c.from.sent.Add(int64(len(p))) > limit && limit > 0 {
		return 0, io.ErrClosedPipe
	}
	return c.Conn.Write(p)
}

func newSite(t testing.TB) *site {
	s, log := &site{t: t, conns: make(chan net.Conn)}, slog.New(slog.DiscardHandler)
	store, err := embedded.Open(t.TempDir(), embedded.Options{Log: log})
	s.ok(nil, err)
	g := gateway.New(store.Meta(), store.Chunks(), gateway.Options{})
	s.Service = New(Options{Gateway: g, Meta: store.Meta(), Now: time.Now, Log: log, Dial: func(context.Context, string, string) (net.Conn, error) {
		near, far := net.Pipe()
		s.other.conns <- far
		return counted{near, s}, nil
	}})
	server := nbd.NewServer(g, nbd.Options{Mirrors: s.Service.Accept})
	go func() { _ = server.Serve(s) }()
	t.Cleanup(func() {
		close(s.conns)
		s.ok(nil, errors.Join(server.Shutdown(context.Background()), g.Close(context.Background()), store.Close()))
	})
	return s
}

const volumeBytes = 32 << 20

var toOther = Settings{Volumes: []string{"v"}, To: []string{"nbd://127.0.0.1"}}

// withSites runs a test in virtual time. The first site has the volume v, which is full of ones. Only commands send rounds.
func withSites(t *testing.T, test func(t *testing.T, ctx context.Context, a, b *site)) {
	synctest.Test(t, func(t *testing.T) {
		a, b := newSite(t), newSite(t)
		a.other, b.other = b, a
		a.ok(a.Gateway.CreateVolume(t.Context(), backend.VolumeSpec{Name: "v", Size: volumeBytes}))
		a.fill(0, volumeBytes, 1)
		test(t, t.Context(), a, b)
	})
}

func (s *site) ok(_ any, err error) {
	if s.t.Helper(); err != nil {
		s.t.Fatal(err)
	}
}

func (s *site) fill(off, length int64, with byte) {
	h, err := s.Gateway.Open(s.t.Context(), "v")
	s.ok(nil, err)
	defer h.Release()
	s.ok(nil, h.Write(s.t.Context(), bytes.Repeat([]byte{with}, int(length)), off))
}

func (s *site) contents(name string) string {
	s.t.Helper()
	data, err := s.Gateway.Head(s.t.Context(), name, volumeBytes)
	s.ok(nil, err)
	return string(data)
}

// sync demands that a round makes the sites equal, and that it takes at most some bytes.
func (s *site) sync(most int64) {
	s.t.Helper()
	s.sent.Store(0)
	s.breakAt.Store(0)
	if s.ok(s.Sync(s.t.Context(), "v")); s.sent.Load() > most || s.contents("v") != s.other.contents("v") {
		s.t.Fatalf("the round has sent %d bytes of at most %d, or the sites differ", s.sent.Load(), most)
	}
}

func (s *site) problems() []problem.Problem {
	s.ok(s.List(s.t.Context(), ""))
	return testkit.ProblemsOf(s.Troubles())
}
