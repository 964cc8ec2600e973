package web

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/pki"
)

// tlsHandshake is the first byte that a TLS client sends. No HTTP method begins with it.
const tlsHandshake = 22

// Listen serves both HTTP and HTTPS on one port, because /metrics stays plain. certificates is called for each
// client that begins with TLS. admitUser is called once for each client on loopback that wants the page without a certificate.
func Listen(l net.Listener, certificates func() (*pki.Source, error), admitUser func(net.Conn) error) net.Listener {
	return listener{l, certificates, admitUser}
}

type listener struct {
	net.Listener
	certificates func() (*pki.Source, error)
	admitUser    func(net.Conn) error
}

func (l listener) Accept() (net.Conn, error) {
	raw, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c := &conn{Conn: raw, checkUser: sync.OnceValue(func() error { return l.admitUser(raw) })}
	c.stream = sync.OnceValues(func() (net.Conn, error) {
		plain := peeked{raw, bufio.NewReaderSize(raw, 16)}
		first, err := plain.in.Peek(1)
		if err != nil || first[0] != tlsHandshake {
			return plain, err
		}
		if c.source, err = l.certificates(); err != nil {
			return nil, err
		}
		return tls.Server(plain, c.source.ForViewers()), nil
	})
	return c, nil
}

// conn finds out its protocol at its first use, so that a silent client does not hold up Accept.
type conn struct {
	net.Conn
	stream    func() (net.Conn, error)
	source    *pki.Source
	checkUser func() error
}

func (c *conn) Read(p []byte) (int, error)  { return c.use(net.Conn.Read, p) }
func (c *conn) Write(p []byte) (int, error) { return c.use(net.Conn.Write, p) }

func (c *conn) use(do func(net.Conn, []byte) (int, error), p []byte) (int, error) {
	stream, err := c.stream()
	if err != nil {
		return 0, err
	}
	return do(stream, p)
}

type peeked struct {
	net.Conn
	in *bufio.Reader
}

func (c peeked) Read(p []byte) (int, error) { return c.in.Read(p) }

type connKey struct{}

// ConnContext is for http.Server.
func ConnContext(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, c)
}

var errNoViewer = errors.New("from another machine, the page needs https and a viewer's certificate: " +
	"make one with `curve-nbd cert server NAME --role viewer`, or use an SSH tunnel to 127.0.0.1")

// admit checks each request, so that a revocation also ends open connections.
func admit(r *http.Request, names []string) error {
	c, ok := r.Context().Value(connKey{}).(*conn)
	if !ok {
		return errNoViewer
	}
	host := hostOf(r.Host)
	stream, _ := c.stream() // it has carried the request
	if secure, ok := stream.(*tls.Conn); ok {
		if chains := secure.ConnectionState().VerifiedChains; len(chains) > 0 {
			return c.source.CheckViewer(chains[0][0], host)
		}
	}
	switch {
	case !endpoint.IsLoopback(c.RemoteAddr()):
		return errNoViewer
	case !endpoint.MeansLoopback(host) && !slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(name, strings.TrimSuffix(host, ".")) }):
		return fmt.Errorf("the page is not served under the name %.100q: use localhost or 127.0.0.1, or for a reverse proxy add the name to --tls-names", host)
	}
	return c.checkUser()
}
