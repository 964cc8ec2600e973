package web

import (
	"crypto/tls"
	"net"
	"sync"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"golang.org/x/net/netutil"
	"golang.org/x/time/rate"
)

// RequestTimeout bounds the handshake, and the arrival of a request, at the API.
const RequestTimeout = 10 * time.Second

// Anybody can connect, and a handshake costs a millisecond of CPU time. So these are limited for each IP address, before
// any certificate is known. Further handshakes wait, and further connections are closed.
const (
	maxConns            = 1024
	connsPerAddress     = 128
	handshakesPerSecond = 10
	handshakeBurst      = 200
	// refusalPause follows each closed connection, so that a client which connects again at once takes no CPU time from the
	// IO. Other new connections wait meanwhile.
	refusalPause = 10 * time.Millisecond
)

// Listen returns the listener for Handler.
func (a API) Listen(l net.Listener) net.Listener {
	addresses, _ := lru.New[string, *addressLoad](4 * maxConns) // fails for a size of 0
	return tls.NewListener(limitedListener{netutil.LimitListener(l, maxConns), addresses}, &tls.Config{
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			return a.Certificates.ForViewers(), hello.Conn.(limitedConn).load.handshakes.Wait(hello.Context())
		},
	})
}

type addressLoad struct {
	// conns has an element for each open connection.
	conns      chan struct{}
	handshakes *rate.Limiter
}

type limitedListener struct {
	net.Listener
	addresses *lru.Cache[string, *addressLoad]
}

func (l limitedListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		address := hostOf(conn.RemoteAddr().String())
		load, known := l.addresses.Get(address)
		if !known {
			load = &addressLoad{make(chan struct{}, connsPerAddress), rate.NewLimiter(handshakesPerSecond, handshakeBurst)}
			l.addresses.Add(address, load)
		}
		select {
		case load.conns <- struct{}{}:
			return limitedConn{conn, load, sync.OnceFunc(func() { <-load.conns })}, nil
		default:
			conn.Close()
			time.Sleep(refusalPause)
		}
	}
}

type limitedConn struct {
	net.Conn
	load    *addressLoad
	release func()
}

func (c limitedConn) Close() error {
	c.release()
	return c.Conn.Close()
}
