package objects

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"time"
)

type timeouts struct {
	// stall ends a connection on which no byte has moved for so long. A limit for whole requests would fail on slow
	// links.
	stall time.Duration
	// pause is the wait before the second attempt. It doubles with each further one.
	pause time.Duration
}

var defaultTimeouts = timeouts{stall: time.Minute, pause: 100 * time.Millisecond}

func (p timeouts) transport(authorities string) *http.Transport {
	t := &http.Transport{
		Proxy: http.ProxyFromEnvironment, DialContext: p.dial, DisableCompression: true, MaxIdleConnsPerHost: 16, IdleConnTimeout: p.stall / 2,
		MaxResponseHeaderBytes: maxHeaderSize,
	}
	if authorities != "" {
		t.TLSClientConfig = &tls.Config{RootCAs: trusting(authorities)}
	}
	return t
}

func (p timeouts) dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := (&net.Dialer{Timeout: p.stall}).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return stallConn{conn, p.stall}, nil
}

// stallConn fails when nothing moves in either direction.
type stallConn struct {
	net.Conn
	limit time.Duration
}

func (c stallConn) Read(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(c.limit)) // fails only if Read does too
	return c.Conn.Read(p)
}

func (c stallConn) Write(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(c.limit))
	return c.Conn.Write(p)
}
