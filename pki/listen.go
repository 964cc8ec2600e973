package pki

import (
	"container/list"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/internal/socket"
)

const (
	// handshakeTimeout bounds a handshake, and the exchange of issuerProtocol.
	handshakeTimeout = 5 * time.Second
	// handshakeRecord is the first byte that a client of TLS sends (RFC 8446, 5.1).
	handshakeRecord = 22
	// maxUnread bounds what is read from a peer that was refused, in bytes.
	maxUnread = 64 << 10
	// probeSize is enough bytes for a server to choose a protocol.
	probeSize = 16
)

// maxUnauthenticated bounds the connections of a port that have not presented a certificate yet, so that they cannot
// use up the file descriptors. At the limit, the oldest is closed. A real peer needs only milliseconds, so silent
// connections cannot keep it out.
func maxUnauthenticated() int {
	limit := unix.Rlimit{Cur: 1024}
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &limit)
	return int(min(1024, max(16, limit.Cur/16)))
}

var errPlain = errors.New("it does not encrypt: it has --tls off, or is an older program; while a cluster changes to TLS, use --tls accept")

// Listen returns a listener that accepts only peers with a certificate of one of the roles. The RemoteAddr of their
// connections is a backend.Peer. With ModeAccept it also accepts connections without TLS. nil Links return l itself.
func (k *Links) Listen(l net.Listener, from ...Role) net.Listener {
	if k == nil {
		return l
	}
	return k.listen(l, from, nil)
}

// ListenAsMDS is Listen for all Members. It also gives certificates to servers.
func (k *Links) ListenAsMDS(l net.Listener, spend SpendFunc) net.Listener {
	if k == nil {
		return l
	}
	return k.listen(l, Members, &issuer{Source: k.source, spend: spend})
}

func (k *Links) listen(on net.Listener, from []Role, issuer *issuer) *listener {
	l := &listener{Listener: on, links: k, from: from, issuer: issuer, admitted: make(chan net.Conn)}
	l.life, l.end = context.WithCancel(context.Background())
	l.running.Go(l.run)
	return l
}

type listener struct {
	net.Listener
	links    *Links
	from     []Role
	issuer   *issuer // nil except on an MDS
	admitted chan net.Conn
	// Close ends life, and waits for running.
	life    context.Context
	end     context.CancelFunc
	running sync.WaitGroup

	mu sync.Mutex // guards unauthenticated
	// unauthenticated has the context.CancelFunc of each connection that Accept has not returned, oldest first.
	unauthenticated list.List
}

// Accept implements net.Listener.
func (l *listener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.admitted:
		return conn, nil
	case <-l.life.Done():
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (l *listener) Close() error {
	defer l.running.Wait()
	l.end()
	return l.Listener.Close()
}

func (l *listener) run() {
	defer l.end()
	// An evicted connection is closed asynchronously. open keeps a flood from outrunning that.
	open := make(chan struct{}, 2*maxUnauthenticated())
	_ = socket.AcceptEach(l.Listener, nil, func(raw net.Conn) { // Accept then reports a closed listener
		ctx, leave := l.enter()
		open <- struct{}{}
		l.running.Go(func() {
			defer func() { <-open }()
			defer leave()
			l.admit(ctx, raw)
		})
	})
}

// enter registers an unauthenticated connection, and evicts the oldest one at the limit. ctx ends on eviction or after
// handshakeTimeout. leave unregisters the connection.
func (l *listener) enter() (ctx context.Context, leave func()) {
	ctx, cancel := context.WithTimeout(l.life, handshakeTimeout)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unauthenticated.Len() >= maxUnauthenticated() {
		l.unauthenticated.Remove(l.unauthenticated.Front()).(context.CancelFunc)()
	}
	place := l.unauthenticated.PushBack(cancel)
	return ctx, func() {
		cancel()
		l.mu.Lock()
		defer l.mu.Unlock()
		l.unauthenticated.Remove(place)
	}
}

// admit passes a connection to Accept, or closes it when ctx ends.
func (l *listener) admit(ctx context.Context, raw net.Conn) {
	keep := context.AfterFunc(ctx, func() { raw.Close() })
	conn, err := l.shakeHands(ctx, raw)
	if err != nil && ctx.Err() == nil && !errors.Is(err, io.EOF) { // a peer that hangs up was not refused
		l.links.refused.Do(func() {
			l.links.source.opts.Logger.Warn("a connection was refused", "remote", raw.RemoteAddr().String(), "to", raw.LocalAddr().String(), "error", err)
		})
		linger(raw)
	}
	if conn == nil {
		return
	}
	keep()
	select {
	case l.admitted <- conn:
	case <-ctx.Done():
		conn.Close()
	}
}

// shakeHands authenticates a connection. It returns neither a connection nor an error after a probe, or after it has
// served issuerProtocol.
func (l *listener) shakeHands(ctx context.Context, raw net.Conn) (net.Conn, error) {
	below := socket.Of(raw)
	switch first, err := below.Peek(1); {
	case err != nil:
		return nil, nil // somebody looked whether the port is open
	case first[0] != handshakeRecord && l.links.mode == ModeAccept:
		return below, nil
	case first[0] == 0:
		return nil, nil // the probe of AnswersWithoutTLS
	case first[0] != handshakeRecord:
		return nil, errPlain
	}
	wantsIssuer := false
	secure := socket.NewTLS(below, tls.Server, &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		m, err := l.links.material()
		if err != nil {
			return nil, err
		}
		config := m.serverConfig(tls.VersionTLS13, l.from)
		wantsIssuer = l.issuer != nil && slices.Contains(hello.SupportedProtos, issuerProtocol)
		if wantsIssuer {
			config = m.issuerConfig()
		}
		config.CurvePreferences = smallKeys // an attacker would choose the most costly curve
		return config, nil
	}})
	if err := secure.Handshake(); err != nil {
		return nil, err
	}
	if wantsIssuer {
		return nil, l.issuer.serve(ctx, secure.Conn)
	}
	return l.links.established(secure), nil
}

// linger waits up to a second for the peer to close the connection. Closing it with unread data would reset it, and the
// peer would lose the alert that says what is wrong.
func linger(raw net.Conn) {
	half, ok := raw.(interface{ CloseWrite() error })
	if ok && half.CloseWrite() == nil && raw.SetReadDeadline(time.Now().Add(time.Second)) == nil {
		_, _ = io.CopyN(io.Discard, raw, maxUnread)
	}
}

// AnswersWithoutTLS reports whether the MDS or chunkserver at an address speaks to a client without TLS.
func AnswersWithoutTLS(ctx context.Context, address string) bool {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return false
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	zeros := make([]byte, probeSize) // gRPC sends its settings before it looks at them
	if _, err = conn.Write(zeros); err == nil {
		_, err = conn.Read(zeros)
	}
	return err == nil
}
