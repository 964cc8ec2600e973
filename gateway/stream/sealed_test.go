package stream

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"math/big"
	"net"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/gateway/stream/streamtest"
)

// counted counts the writes.
type counted struct {
	syscall.RawConn
	n int
}

func (c *counted) Write(f func(fd uintptr) bool) error {
	c.n++
	return c.RawConn.Write(f)
}

// encrypt does a handshake between a server's connection on here and a client.
func encrypt(t *testing.T, here, there net.Conn) (*Conn, *tls.Conn) {
	t.Helper()
	c, client := newConn(&Server{}, here), tls.Client(there, &tls.Config{InsecureSkipVerify: true})
	c.server.clock.Store(1)
	done := make(chan error, 1)
	go func() { done <- client.Handshake() }()
	_, err := c.StartTLS(&tls.Config{
		Certificates: []tls.Certificate{certificate(t)}, SessionTicketsDisabled: true, DynamicRecordSizingDisabled: true,
	})
	if err := errors.Join(err, <-done); err != nil {
		t.Fatal(err)
	}
	return c, client
}

// TLS hands out one record at a time and makes some of each write. Requests that came together
// are served together all the same, and answers go out together.
func TestBatchesOverTLS(t *testing.T) {
	here, there := streamtest.Pair(t)
	defer there.Close()
	c, client := encrypt(t, here, there)
	var requests []byte
	for i := range 8 {
		request := bytes.Repeat([]byte{byte(i)}, 28)
		requests = append(requests, request...)
		if _, err := client.Write(request); err != nil {
			t.Fatal(err)
		}
	}
	if err := c.In.Fill(false); err != nil || !bytes.Equal(c.In.Bytes(), requests) {
		t.Errorf("the first read brings %d bytes of %d, error %v", len(c.In.Bytes()), len(requests), err)
	}
	c.In.Skip(len(c.In.Bytes()))

	writes := &counted{RawConn: c.Out.below.out.raw}
	c.Out.below.out.raw = writes
	answers := slices.Collect(slices.Chunk(bytes.Repeat([]byte("0123456789abcdef"), 8<<10), 4096))
	done := make(chan error, 1)
	go func() {
		err := c.Out.Write(answers)
		c.end()
		done <- err
	}()
	got, err := io.ReadAll(client) // fails if the end does not come in order
	if err := errors.Join(err, <-done); err != nil || !bytes.Equal(got, bytes.Repeat([]byte("0123456789abcdef"), 8<<10)) {
		t.Errorf("the client got %d bytes, error %v", len(got), err)
	}
	if want := 128/16/batchedRecords + 1; writes.n != want { // one is the goodbye
		t.Errorf("%d writes for %d answers, want %d", writes.n, 32, want)
	}
}

// Between requests, a client that encrypts takes no buffer and may be silent; a look for more
// finds nothing and breaks nothing.
func TestWaitingOverTLS(t *testing.T) {
	here, there := streamtest.Pair(t)
	defer there.Close()
	c, client := encrypt(t, here, there)
	if err := c.In.More(); err != ErrNothingYet {
		t.Errorf("more with nothing there: %v", err)
	}
	// The deadline is set from within the read: one that expires before it would keep the reader from ever waiting.
	read := c.In.below.in.readReady
	c.In.below.in.readReady = func(fd uintptr) bool {
		c.In.below.in.readReady = read
		c.In.SetDeadline(time.Now())
		return read(fd)
	}
	if err := c.In.Fill(false); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a silent client: %v", err)
	}
	if c.In.buf != nil || c.In.below.in.buf != nil {
		t.Error("a silent client takes a buffer")
	}
	c.In.SetDeadline(time.Time{})
	if _, err := client.Write([]byte("late")); err != nil {
		t.Fatal(err)
	}
	if err := c.In.Need(4); err != nil || string(c.In.Bytes()) != "late" {
		t.Errorf("after that: %q, %v", c.In.Bytes(), err)
	}
}

// What a peer does not take at once of an answer is written later, and nothing comes between.
func TestWriteNowOverTLS(t *testing.T) {
	here, there := streamtest.Pair(t)
	defer there.Close()
	c, client := encrypt(t, here, there)
	answer := bytes.Repeat([]byte("0123456789abcdef"), 2<<10)
	c.Out.Lock()
	sent, all := 0, true
	for all {
		var err error
		if all, err = c.Out.WriteNow([][]byte{slices.Clone(answer[:20]), slices.Clone(answer[20:])}); err != nil {
			t.Fatal(err)
		}
		sent++
	}
	if !c.Out.stalled(2) {
		t.Error("an answer that the peer does not take is no stall")
	}
	got := make(chan []byte)
	go func() {
		b, _ := io.ReadAll(client)
		got <- b
	}()
	if err := c.Out.WriteRest(); err != nil {
		t.Error(err)
	}
	c.Out.Unlock()
	if err := c.Out.Write([][]byte{[]byte("end")}); err != nil {
		t.Error(err)
	}
	c.end()
	if b := <-got; !bytes.Equal(b, append(bytes.Repeat(answer, sent), "end"...)) {
		t.Errorf("the peer got %d bytes that are not what was written", len(b))
	}
}

// Whoever can write to a connection before it is encrypted must not get a word in afterwards
// (CVE-2021-3716).
func TestNothingPlainPassesIntoTLS(t *testing.T) {
	here, there := streamtest.Pair(t)
	defer there.Close()
	defer here.Close()
	c := newConn(&Server{}, here)
	if _, err := there.Write([]byte("option and more")); err != nil {
		t.Fatal(err)
	}
	if err := c.In.ReadSmall(make([]byte, len("option"))); err != nil {
		t.Fatal(err)
	}
	if _, err := c.StartTLS(&tls.Config{}); err != errPlainAhead {
		t.Errorf("TLS begins behind plain bytes: %v", err)
	}
}

func certificate(t *testing.T) tls.Certificate {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{SerialNumber: big.NewInt(1)}, &x509.Certificate{}, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}
