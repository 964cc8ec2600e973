package client

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"math/big"
	"net"
	"testing"
	"time"
)

// socketPair returns two connected TCP sockets.
func socketPair(t *testing.T) (ours, theirs net.Conn) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if ours, err = net.Dial("tcp", l.Addr().String()); err == nil {
		theirs, err = l.Accept()
	}
	if err != nil {
		t.Fatal(err)
	}
	return ours, theirs
}

func TestGoodbyeEndsHoweverTheServerCloses(t *testing.T) {
	public, key, _ := ed25519.GenerateKey(nil)
	certificate, err := x509.CreateCertificate(nil, &x509.Certificate{SerialNumber: big.NewInt(1)}, &x509.Certificate{}, public, key)
	if err != nil {
		t.Fatal(err)
	}
	for habit, beforeClose := range map[string]func(stream, socket net.Conn){
		"after the stream has ended": func(stream, _ net.Conn) { _, _ = io.Copy(io.Discard, stream) },
		"after the socket has ended": func(_, socket net.Conn) { _, _ = io.Copy(io.Discard, socket) },
		"with a reset":               func(_, socket net.Conn) { _ = socket.(*net.TCPConn).SetLinger(0) },
	} {
		for _, kind := range []string{"plain", "TLS"} {
			t.Run(kind+", "+habit, func(t *testing.T) {
				t.Parallel()
				ours, socket := socketPair(t)
				stream := socket
				if kind == "TLS" {
					ours = tls.Client(ours, &tls.Config{InsecureSkipVerify: true})
					stream = tls.Server(socket, &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{certificate}, PrivateKey: key}}})
				}
				go func() {
					defer socket.Close()
					_, _ = io.ReadFull(stream, make([]byte, requestSize))
					beforeClose(stream, socket)
				}()
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				defer cancel()
				h := &Handshake{conn: ours, r: newTestReader(ours), style: SimpleReplies}
				if err := h.wire(Export{}).Conn(1).Disconnect(ctx); err != nil {
					t.Error(err)
				}
			})
		}
	}
}

func TestGoodbyeThatNobodyReadsEndsWithItsContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	c := scripted(t, SimpleReplies, 1, func(t *testing.T, nc net.Conn) {
		_, _ = nc.Read(make([]byte, 1))
		cancel()
		<-t.Context().Done()
	})
	if err := c.Disconnect(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}
