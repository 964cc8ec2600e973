package socket

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"slices"
	"testing"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// eachKind calls test with both ends of each kind of connection.
func eachKind(t *testing.T, test func(t *testing.T, a, b Conn)) {
	tcp := func(t *testing.T) (a, b net.Conn) {
		l := must(net.Listen("tcp", "127.0.0.1:0"))
		defer l.Close()
		a, b = must(net.Dial("tcp", l.Addr().String())), must(l.Accept())
		t.Cleanup(func() { a.Close(); b.Close() })
		return a, b
	}
	t.Run("plain", func(t *testing.T) {
		a, b := tcp(t)
		test(t, Of(a), Of(b))
	})
	t.Run("without a descriptor", func(t *testing.T) {
		a, b := net.Pipe()
		test(t, Of(a), Of(b))
	})
	t.Run("TLS", func(t *testing.T) {
		key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
		cert := must(x509.CreateCertificate(rand.Reader, &x509.Certificate{}, &x509.Certificate{}, key.Public(), key))
		config := &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{{Certificate: [][]byte{cert}, PrivateKey: key}}}
		a, b := tcp(t)
		client, server := NewTLS(a, tls.Client, config), NewTLS(b, tls.Server, config)
		done := make(chan error)
		go func() { done <- server.Handshake() }()
		if err := errors.Join(client.Handshake(), <-done); err != nil {
			t.Fatal(err)
		}
		test(t, client, server)
	})
}

func TestWhatAFullSocketLeavesIsWrittenFirst(t *testing.T) {
	eachKind(t, func(t *testing.T, a, b Conn) {
		var want []byte
		next := func(sizes ...int) (v [][]byte) {
			for _, size := range sizes {
				part := make([]byte, size)
				rand.Read(part)
				v, want = append(v, part), append(want, part...)
			}
			return v
		}
		for all := true; all; { // nobody reads
			v := next(0, 5, 4096, 0, recordSize, batchSize+1, 0)
			all = a.WriteNow(slices.Clone(v))
			for _, part := range v {
				clear(part)
			}
		}
		a.WriteNow(next(100))
		last := next(slices.Repeat([]int{3, 0, 700}, maxVectors)...)
		done := make(chan error)
		go func() { done <- errors.Join(a.WriteBuffers(last), a.Close()) }()
		if first, err := b.Peek(7); err != nil || !bytes.Equal(first, want[:7]) {
			t.Errorf("peek: %x, %v", first, err)
		}
		got, err := io.ReadAll(b)
		if err = errors.Join(err, <-done); err != nil || !bytes.Equal(got, want) {
			t.Errorf("got %d bytes of %d, or others: %v", len(got), len(want), err)
		}
	})
}

func TestErrorOfWriteNowComesWithTheNextWrite(t *testing.T) {
	eachKind(t, func(t *testing.T, a, b Conn) {
		b.Close()
		for a.WriteNow([][]byte{make([]byte, 1000)}) {
		}
		if err := a.WriteBuffers(nil); err == nil {
			t.Error("no error, though the peer is gone")
		}
	})
}
