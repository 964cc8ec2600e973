package mirror

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/nbd"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/storage/storekey"
	"github.com/opencurve/curve-nbd/testkit"
)

// site is a data directory whose gateway reaches that of the other site through pipes.
type site struct {
	*Service
	t     testing.TB
	other *site
	conns chan net.Conn
	stop  func()
	// sent counts the bytes that it has written to its connections. They break when it reaches breakAt.
	sent, breakAt atomic.Int64
	// silence says that nothing at silentHost answers.
	silence atomic.Bool
	// The files in dir may take capacity bytes, unless that is 0.
	dir      string
	capacity atomic.Int64
	reserve  *disk.Reserve
	keys     *storekey.Ring
}

func (s *site) space() (disk.Space, error) {
	if s.capacity.Load() == 0 {
		return disk.Space{}, nil
	}
	return disk.Space{Total: s.capacity.Load(), Free: max(0, s.capacity.Load()-s.used())}, nil
}

func (s *site) chunkFiles() []string {
	files, _ := filepath.Glob(filepath.Join(s.dir, "chunks", "*", "*"))
	return files
}

func (s *site) used() (bytes int64) {
	for _, file := range s.chunkFiles() {
		var st unix.Stat_t
		if unix.Stat(file, &st) == nil {
			bytes += st.Blocks * 512
		}
	}
	return bytes
}

// rot damages the blocks that are filled with a byte.
func (s *site) rot(with byte) {
	for _, file := range s.chunkFiles() {
		content, err := os.ReadFile(file)
		s.ok(nil, err)
		if at := bytes.Index(content, bytes.Repeat([]byte{with}, 4096)); at >= 0 {
			f, err := os.OpenFile(file, os.O_WRONLY, 0)
			s.ok(nil, err)
			s.ok(f.WriteAt([]byte("rot"), int64(at)))
			s.ok(nil, f.Close())
		}
	}
}

// serve lets the site send rounds and check its addresses by itself, until the test ends.
func (s *site) serve() {
	var serving sync.WaitGroup
	serving.Go(func() { s.Serve(s.t.Context()) })
	s.t.Cleanup(serving.Wait)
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
	s := &site{t: t, dir: t.TempDir(), keys: storekey.Load(filepath.Join(t.TempDir(), storekey.FileName))}
	s.reserve = disk.NewReserve(s.space)
	s.start()
	t.Cleanup(func() { s.stop() })
	return s
}

// start opens the site's directory, and sets stop.
func (s *site) start() {
	log := slog.New(slog.DiscardHandler)
	s.conns = make(chan net.Conn)
	// Each store would otherwise count on all descriptors of the process.
	store, err := embedded.Open(s.dir, embedded.Options{Log: log, StoreKeys: s.keys, Chunks: chunkstore.Options{Reserve: s.reserve, MaxOpenChunks: 1024}})
	s.ok(nil, err)
	g := gateway.New(store.Meta(), store.Chunks(), gateway.Options{})
	s.Service = New(Options{Gateway: g, Meta: store.Meta(), Now: time.Now, Room: s.reserve.Room, Log: log, Dial: func(ctx context.Context, _, address string) (net.Conn, error) {
		if strings.HasPrefix(address, silentHost) && s.silence.Load() {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		near, far := net.Pipe()
		s.other.conns <- far
		return counted{near, s}, nil
	}})
	server := nbd.NewServer(g, nbd.Options{Mirrors: s.Service.Accept})
	var accepting sync.WaitGroup
	accepting.Go(func() { _ = server.Serve(s) })
	s.stop = func() {
		close(s.conns)
		accepting.Wait()
		s.ok(nil, errors.Join(server.Shutdown(context.Background()), g.Close(context.Background()), store.Close()))
	}
}

const volumeBytes, silentHost = 32 << 20, "127.0.0.2"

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
	s.t.Helper()
	if err != nil {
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
	s.ok(s.Sync(s.t.Context(), "v"))
	if s.sent.Load() > most || s.contents("v") != s.other.contents("v") {
		s.t.Fatalf("the round has sent %d bytes of at most %d, or the sites differ", s.sent.Load(), most)
	}
}

func (s *site) problems() []problem.Problem {
	s.ok(s.List(s.t.Context(), ""))
	return testkit.ProblemsOf(s.Troubles())
}
