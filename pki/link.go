package pki

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/socket"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// Mode says whether the servers of a cluster encrypt what they say to each other.
type Mode string

// The modes. With ModeAccept, a server accepts both kinds of connection, and dials in clear text only if the peer has
// no TLS. It is for the time during which a cluster switches to or from TLS.
const (
	ModeOff     Mode = "off"
	ModeAccept  Mode = "accept"
	ModeRequire Mode = "require"
)

// Check returns backend.ErrInvalid for an unknown mode.
func (m Mode) Check() error {
	if m != ModeOff && m != ModeAccept && m != ModeRequire {
		return fmt.Errorf("%w: --tls %q: use %s, %s or %s", backend.ErrInvalid, m, ModeOff, ModeAccept, ModeRequire)
	}
	return nil
}

// Links connect the servers, gateways and commands of a cluster. A nil *Links does not encrypt.
type Links struct {
	source  *Source
	mode    Mode
	refused rate.Sometimes
	// dialled has the failures of the connections that these links have made.
	dialled refusals
	// open has each established *conn as a key, until it is closed.
	open sync.Map
	// directoryKey is the key that was passed to Prove. proven caches the material with its proof.
	directoryKey atomic.Pointer[ed25519.PrivateKey]
	proven       atomic.Pointer[proven]
}

// OpenLinks returns links with the certificates of a directory; nil for ModeOff. Its errors are those of
// Open.
func OpenLinks(dir string, mode Mode, o Options) (*Links, error) {
	if err := mode.Check(); err != nil || mode == ModeOff {
		return nil, err
	}
	source, err := Open(dir, o)
	if err != nil {
		return nil, err
	}
	if o.Role == MDS && source.current.Load().grantKey() == nil {
		return nil, fmt.Errorf("%w: an MDS signs, but %s has no good %s: empty the directory, and join with a token", backend.ErrInvalid, dir, authorityKeyFile)
	}
	source.member = true
	return &Links{source: source, mode: mode, refused: rate.Sometimes{Interval: time.Second}}, nil
}

// localAdmin is the name under which commands sign their own certificate, where an MDS runs.
const localAdmin = "local"

// CommandLinks returns the links of an operator's command. With ModeAccept, a missing certificate is no error, and the
// links are nil.
func CommandLinks(dir string, mode Mode) (*Links, error) {
	links, err := OpenLinks(dir, mode, Options{Role: Admin, Name: localAdmin, Logger: slog.New(slog.DiscardHandler)})
	if mode == ModeAccept && errors.Is(err, ErrNoCertificate) {
		return nil, nil
	}
	return links, err
}

// CatchUp learns what was revoked while the server was down, from the MDS that answers first: one that hangs
// must not hold up the start. Call it before Follow.
func (k *Links) CatchUp(ctx context.Context, mds []string) {
	if k == nil || k.source.current.Load().signer() != nil { // it shares the files of an MDS
		return
	}
	var asking sync.WaitGroup
	var first sync.Once
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for _, address := range mds {
		asking.Go(func() {
			if a, err := ask(ctx, address, k.source.current.Load().dialConfig(MDS), question{}); err == nil && a.Trust != nil {
				first.Do(func() { k.source.enforceRevocations(a.Trust) })
				cancel()
			}
		})
	}
	asking.Wait()
}

// Follow keeps the certificates up to date until ctx ends, from the files and from the MDS. It closes the
// connections of peers that are revoked.
func (k *Links) Follow(ctx context.Context, mds func() []string) {
	if k == nil {
		return
	}
	say := rate.Sometimes{Interval: time.Hour}
	for ctx.Err() == nil {
		if err := k.refresh(ctx, mds()); err != nil && ctx.Err() == nil && k.source.due(k.source.current.Load()) {
			say.Do(func() { k.source.opts.Logger.Warn("cannot renew the certificate", "error", err) })
		}
		waits.Nap(ctx, refreshEvery, k.source.news)
	}
}

func (k *Links) refresh(ctx context.Context, mds []string) error {
	err := k.source.fetch(ctx, mds)
	k.source.refresh()
	t := k.source.current.Load().trust
	for one := range k.open.Range {
		c := one.(*conn)
		if c.judged == t {
			continue
		}
		c.judged = t
		if t.refuses(c.ConnectionState().PeerCertificates...) {
			k.source.opts.Logger.Warn("a connection is closed: its certificate is revoked", "remote", c.RemoteAddr().String(), "name", c.peer.Subject.CommonName)
			c.Close()
		}
	}
	return err
}

// established returns a connection whose handshake is done.
func (k *Links) established(secure *socket.TLS) *conn {
	shown := secure.ConnectionState().PeerCertificates
	c := &conn{TLS: secure, links: k, peer: shown[0], uuid: provenUUID(shown)}
	k.open.Store(c, nil)
	return c
}

// Dial returns a function that connects to servers of a role over TCP. For nil Links it returns nil, which selects the
// caller's default dialer.
func (k *Links) Dial(to Role) func(ctx context.Context, address string) (net.Conn, error) {
	if k == nil {
		return nil
	}
	var d net.Dialer
	return func(ctx context.Context, address string) (net.Conn, error) {
		m, err := k.material()
		if err != nil {
			return nil, err
		}
		where := destination{to, address}
		if err := k.dialled.recent(where, m); err != nil {
			return nil, err
		}
		raw, err := d.DialContext(ctx, "tcp", address)
		if err != nil {
			return nil, err
		}
		secure := socket.NewTLS(raw, tls.Client, m.dialConfig(to))
		if err = secure.HandshakeContext(ctx); err == nil {
			c := k.established(secure)
			c.refused = func(err error) { k.dialled.note(where, m, err) }
			return c, nil
		}
		raw.Close()
		if k.mode == ModeAccept && ctx.Err() == nil && isPlain(err) {
			return d.DialContext(ctx, "tcp", address)
		}
		if isPlain(err) {
			err = fmt.Errorf("%w: if it has --tls off, or is an older program, use --tls accept until all have TLS", err)
		}
		_, ofNetwork := errors.AsType[*net.OpError](err)
		ofCertificate := isAlert(err) || !ofNetwork && !isPlain(err) && ctx.Err() == nil
		err = fmt.Errorf("TLS with the %s at %s: %w", to, address, explain(err))
		if ofCertificate {
			k.dialled.note(where, m, err)
		}
		return nil, err
	}
}

// isPlain reports whether a handshake failed as it does with a server that does not know TLS.
func isPlain(err error) bool {
	var noRecord tls.RecordHeaderError
	return errors.As(err, &noRecord) || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET)
}

// isAlert reports whether err is a TLS alert from the other side.
func isAlert(err error) bool {
	alert, ok := errors.AsType[*net.OpError](err)
	return ok && alert.Op == "remote error"
}

// explain adds advice to an error that is a TLS alert from the other side.
func explain(err error) error {
	if isAlert(err) {
		return fmt.Errorf("%w: the other side refuses this machine's certificate, and its log says why; if that is revoked or too old, get a new one (a server: start it with a new token)", err)
	}
	return err
}

// Signer returns the function with which an MDS signs grants; nil without TLS.
func (k *Links) Signer() func(message []byte) []byte {
	if k == nil {
		return nil
	}
	key := k.source.current.Load().grantKey()
	return func(message []byte) []byte { return ed25519.Sign(key, message) }
}

// Verifier returns the function with which a chunkserver checks grants. It is nil unless TLS is required:
// until then, there are gateways without grants.
func (k *Links) Verifier() func(message, signature []byte) bool {
	if k == nil || k.mode != ModeRequire {
		return nil
	}
	key := grantKeyIn(k.source.current.Load().authorities[0])
	return func(message, signature []byte) bool { return key != nil && ed25519.Verify(key, message, signature) }
}

// grantKey returns the private key for grants, or nil if the directory is not that of an MDS.
func (t *trust) grantKey() ed25519.PrivateKey {
	key, _ := keyOf(t.keys, grantKeyIn(t.authorities[0])).(ed25519.PrivateKey)
	return key
}
