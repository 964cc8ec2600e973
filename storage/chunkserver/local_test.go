package chunkserver

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/memory"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/testkit"
)

// nearRig is a server with a local listener and a copyset in memory, and a client on its machine.
type nearRig struct {
	*ioServer
	replica *scripted
	client  *remote.Chunks
	t       *testing.T
	// local is the client's last local connection.
	local atomic.Pointer[net.Conn]
}

// recordingNet remembers the connections that it dials.
type recordingNet struct {
	pb.UnixNet
	last *atomic.Pointer[net.Conn]
}

func (n recordingNet) Dial(ctx context.Context, name string) (net.Conn, error) {
	conn, err := n.UnixNet.Dial(ctx, name)
	n.last.Store(&conn)
	return conn, err
}

// newNearRig has both ends see the peer gateway, unless verify is nil.
func newNearRig(t *testing.T, verify pb.VerifyFunc) *nearRig {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.Must(t, err)
	g := &nearRig{t: t, replica: &scripted{chunks: memory.New()}}
	g.ioServer = &ioServer{ioService: newIOService(1), served: make(chan struct{}), localNet: pb.UnixNet{}}
	g.replicas.set(0, g.replica)
	o := remote.Options{Local: recordingNet{last: &g.local}}
	if g.verify = verify; verify != nil {
		listener = certifiedListener{listener}
		o.Dial = func(_ context.Context, address string) (net.Conn, error) { return certified(net.Dial("tcp", address)) }
	}
	g.serve(t, listener)
	g.client = dialChunks(t, bookOf(g.ioServer), o)
	return g
}

var testGateway = backend.Peer{Role: "gateway", Name: "g"}

type certifiedListener struct{ net.Listener }

func (l certifiedListener) Accept() (net.Conn, error) { return certified(l.Listener.Accept()) }

type certifiedConn struct{ net.Conn }

func certified(conn net.Conn, err error) (net.Conn, error) { return certifiedConn{conn}, err }

func (c certifiedConn) RemoteAddr() net.Addr {
	peer := testGateway
	peer.Addr = c.Conn.RemoteAddr()
	return peer
}

func (g *nearRig) nearOps() int64 {
	_, near := g.replicas.operations()
	return near[0]
}

// awaitLocal reads until a read has come on a local stream.
func (g *nearRig) awaitLocal(grant backend.Grant) {
	before := g.nearOps()
	eventually(g.t, "a local stream", func() bool {
		op := newOp(backend.OpRead, 0, 4096)
		op.Grant = grant
		return start(g.client, op).wait(g.t) == nil && g.nearOps() > before
	})
}

// readInto returns a trusted read from the beginning of the chunk.
func readInto(buffer []byte) *backend.Op {
	op := newOp(backend.OpRead, 0, 0)
	op.Flags, op.Len, op.Data = backend.FlagTrusted, int64(len(buffer)), buffer
	return op
}

// pauseRead has the server pause in the next read. The function that it returns waits for that, and returns one that
// fills the read with a byte and answers it.
func (g *nearRig) pauseRead() func() (fill func(with byte)) {
	paused := make(chan *backend.Op, 1)
	g.replica.script(func(s *scripted) { s.onSubmit = func(op *backend.Op) { paused <- op } })
	return func() func(byte) {
		op := <-paused
		g.replica.script(func(s *scripted) { s.onSubmit = nil })
		return func(with byte) {
			copy(op.Data, bytes.Repeat([]byte{with}, len(op.Data)))
			op.Err = nil
			op.Done.OpDone(op)
		}
	}
}

// sharesBuffer says whether the server reads directly into a buffer, which then changes before the reply.
func (g *nearRig) sharesBuffer(buffer []byte) (shared bool) {
	g.replica.script(func(s *scripted) {
		s.onSubmit = func(op *backend.Op) {
			request := op.Done.(*request)
			g.replica.script(func(s *scripted) { s.onSubmit, shared = nil, request.shared })
			s.chunks.Submit(op)
		}
	})
	testkit.Must(g.t, start(g.client, readInto(buffer)).wait(g.t))
	g.replica.script(func(*scripted) {}) // The lock orders the write of shared before this.
	return shared
}

func TestNearServerReadsIntoTheClientsBuffer(t *testing.T) {
	g := newNearRig(t, nil)
	g.awaitLocal("")
	write := newOp(backend.OpWrite, 0, 128<<10)
	testkit.Must(t, start(g.client, write).wait(t))
	want := append(write.Data, make([]byte, 128<<10)...)
	lent := g.client.Lend(256 << 10)
	for name, c := range map[string]struct {
		buffer []byte
		shared bool
	}{
		"lent":                  {lent, true},
		"of the heap":           {make([]byte, 256<<10), false},
		"with a part of a page": {lent[512 : 128<<10], false},
	} {
		copy(c.buffer, bytes.Repeat([]byte{9}, len(c.buffer)))
		if shared := g.sharesBuffer(c.buffer); shared != c.shared || !bytes.Equal(c.buffer, want[:len(c.buffer)]) {
			t.Errorf("a buffer %s: shared is %v, or the data is wrong", name, shared)
		}
	}
}

// A server pauses in a read, the client gives it up and uses the buffer for something else, and the server goes on.
func TestAbandonedReadCannotChangeItsBuffer(t *testing.T) {
	for name, c := range map[string]struct {
		timeout time.Duration
		abandon func(*nearRig, *backend.Op)
		// replies says that the client learns of the end of the read.
		replies bool
	}{
		"cancelled":       {0, func(g *nearRig, op *backend.Op) { g.client.Cancel(op) }, true},
		"late":            {200 * time.Millisecond, func(*nearRig, *backend.Op) {}, true},
		"its stream ends": {0, func(g *nearRig, _ *backend.Op) { (*g.local.Load()).Close() }, false},
	} {
		t.Run(name, func(t *testing.T) {
			g := newNearRig(t, nil)
			g.awaitLocal("")
			buffer, awaitPause := g.client.Lend(64<<10), g.pauseRead()
			op := readInto(buffer)
			op.Timeout = c.timeout
			done := start(g.client, op)
			fill := awaitPause()
			c.abandon(g, op)
			if err := done.wait(t); !errors.Is(err, backend.ErrOutcomeUnknown) {
				t.Errorf("the read ends with %v", err)
			}
			g.awaitLocal("")
			if g.sharesBuffer(buffer) {
				t.Error("the repeated read takes the same pages")
			}
			other := bytes.Repeat([]byte{1}, len(buffer))
			copy(buffer, other)
			fill(2)
			if !bytes.Equal(buffer, other) {
				t.Error("the server has overwritten the buffer")
			}
			if c.replies {
				eventually(t, "the buffer is shared again", func() bool { return g.sharesBuffer(buffer) })
			} else if g.sharesBuffer(buffer) {
				t.Error("the buffer is shared again, although the server has not restarted")
			}
		})
	}
}

func TestLocalStreamNeedsTheGrantsOfItsSponsor(t *testing.T) {
	public, private, err := ed25519.GenerateKey(nil)
	testkit.Must(t, err)
	g := newNearRig(t, func(message, signature []byte) bool { return ed25519.Verify(public, message, signature) })
	grantFor := func(volume backend.VolumeID, holder backend.Peer) backend.Grant {
		grant := pb.Grant{Right: pb.RightRead, Volume: volume, Epoch: 1}
		return backend.Grant(grant.Sign(holder, func(message []byte) []byte { return ed25519.Sign(private, message) }))
	}
	g.awaitLocal(grantFor(7, testGateway))
	write, other := newOp(backend.OpWrite, 0, 4096), newOp(backend.OpRead, 0, 4096)
	other.Volume, other.Grant = 8, grantFor(8, backend.Peer{Role: "gateway", Name: "another"})
	for _, op := range []*backend.Op{write, other} {
		if err := start(g.client, op).wait(t); !errors.Is(err, backend.ErrDenied) {
			t.Errorf("a %v of %v ends with %v", op.Kind, op.Volume, err)
		}
	}
}

// askOffer opens a stream on the network, and returns the server's offer.
func askOffer(t *testing.T, address string) (net.Conn, pb.Offer) {
	conn, err := net.Dial("tcp", address)
	testkit.Must(t, err)
	t.Cleanup(func() { conn.Close() })
	stream, err := pb.OpenData(conn)
	testkit.Must(t, err)
	testkit.Must(t, stream.Send(pb.AppendHello(nil, pb.Hello{Version: pb.Version}), pb.AppendAsk(nil, pb.AskOffer)))
	for {
		frame, err := stream.Receive()
		testkit.Must(t, err)
		if offer, err := pb.ReadOffer(frame); err == nil {
			return conn, offer
		}
	}
}

func TestLocalStreamNeedsBothSecretsAndEndsWithItsSponsor(t *testing.T) {
	sponsor, offer := askOffer(t, newNearRig(t, nil).address)
	begin := func(offer pb.Offer) (net.Conn, error) {
		conn, err := pb.UnixNet{}.Dial(t.Context(), offer.Name)
		testkit.Must(t, err)
		t.Cleanup(func() { conn.Close() })
		_, err = pb.BeginLocal(conn, offer, nil)
		return conn, err
	}
	wrongTicket, wrongProof, noSecrets := offer, offer, pb.Offer{Name: offer.Name}
	wrongTicket.Ticket[0]++
	wrongProof.Proof[0]++
	for _, wrong := range []pb.Offer{wrongTicket, wrongProof, noSecrets} {
		if _, err := begin(wrong); err == nil {
			t.Error("the handshake succeeds with a wrong secret")
		}
	}
	local, err := begin(offer)
	testkit.Must(t, err)
	stream, err := pb.OpenData(local)
	testkit.Must(t, err)
	testkit.Must(t, stream.Send(pb.AppendHello(nil, pb.Hello{Version: pb.Version, Side: true})))
	_, err = stream.Receive()
	testkit.Must(t, err)

	sponsor.Close()
	testkit.Must(t, local.SetDeadline(time.Now().Add(testTimeout)))
	if _, err := io.Copy(io.Discard, local); err != nil {
		t.Errorf("the local stream has not ended: %v", err)
	}
	eventually(t, "the ticket is refused", func() bool {
		_, err := begin(offer)
		return err != nil
	})
}

func TestReadBeyondTheClientsMemoryEndsItsStream(t *testing.T) {
	frame := make([]byte, pb.OpSize)
	pb.PutOp(frame, newOp(backend.OpRead, 0, 4096))
	pb.SetSharedAt(frame, 4096)
	for _, memory := range []*clientMemory{nil, {bytes: make([]byte, 8191)}} {
		st := newIOService(1).newStream(nil, backend.Peer{})
		if st.memory = memory; !errors.Is(st.startOp(frame), backend.ErrInvalid) {
			t.Error("the frame is accepted")
		}
	}
}

func TestConnectionThroughAProxyIsNotNear(t *testing.T) {
	conn, offer := askOffer(t, newNearRig(t, nil).address)
	behindProxy := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 1}
	if n := (pb.UnixNet{}); offer.Site != n.Site(conn.LocalAddr()) || offer.Site == n.Site(behindProxy) {
		t.Errorf("the site is %q", offer.Site)
	}
}
