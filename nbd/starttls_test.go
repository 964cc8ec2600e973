package nbd_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/nbd"
	"github.com/opencurve/curve-nbd/nbd/client"
)

// greet connects without TLS.
func greet(t testing.TB, tg *target) *client.Handshake {
	t.Helper()
	h, err := client.Greet(within(t), plain(t, tg), 3)
	must(t, err)
	return h
}

func TestRequiredTLSAnswersNothingBefore(t *testing.T) {
	tg := serve(t, setup{network: "tcp", tls: tlsRequired})
	info := client.AppendInfoRequest(nil, testVolume)
	h := greet(t, tg)
	for _, option := range []struct {
		number uint32
		data   []byte
	}{
		{client.OptList, nil}, {client.OptInfo, info}, {client.OptGo, info},
		{client.OptStructuredReply, nil}, {client.OptExtendedHeaders, nil},
		{client.OptListMetaContext, client.AppendMetaQuery(nil, testVolume)},
		{client.OptSetMetaContext, client.AppendMetaQuery(nil, testVolume, client.BaseAllocation)},
		{77, nil},
	} {
		wantRefusal(t, h.Option(within(t), option.number, option.data, nil), client.RepErrTLSReqd)
	}
	must(t, h.StartTLS(within(t), clientTLS(t, tg.certificates)))
	w, err := h.Go(within(t), testVolume)
	must(t, err)
	c := w.Conn(0)
	defer c.Close()
	alive(t, c)

	must(t, greet(t, tg).Abort(within(t)))
	conn := plain(t, tg)
	h, err = client.Greet(within(t), conn, 3)
	must(t, err)
	must(t, h.Send(within(t), client.OptExportName, []byte(testVolume)))
	wantHangUp(t, conn, conn, 0)
}

func TestStartTLSByTheLetter(t *testing.T) {
	tg := serve(t, setup{network: "tcp", tls: tlsOffered})
	config := clientTLS(t, tg.certificates)

	h := greet(t, tg)
	wantRefusal(t, h.Option(within(t), client.OptStartTLS, []byte("data"), nil), client.RepErrInvalid)
	must(t, h.StartTLS(within(t), config))
	wantRefusal(t, h.Option(within(t), client.OptStartTLS, nil, nil), client.RepErrInvalid)
	haggling(t, h)

	// Somebody on the way has agreed on structured replies: the client knows nothing of them.
	h = greet(t, tg)
	must(t, h.AgreeExtended(within(t)))
	_, err := h.SetMetaContexts(within(t), testVolume, client.BaseAllocation)
	must(t, err)
	must(t, h.StartTLS(within(t), config))
	_, err = h.SetMetaContexts(within(t), testVolume, client.BaseAllocation)
	wantRefusal(t, err, client.RepErrInvalid)
	w, err := h.Go(within(t), testVolume)
	must(t, err)
	c := w.Conn(0)
	defer c.Close()
	alive(t, c) // with simple replies

	// He has sent an option behind STARTTLS, to have it answered as if the client had encrypted it.
	conn := plain(t, tg)
	_, err = client.Greet(within(t), conn, 3)
	must(t, err)
	_, err = conn.Write(client.AppendOption(client.AppendOption(nil, client.OptStartTLS, nil), client.OptList, nil))
	must(t, err)
	const ack = 20
	wantHangUp(t, conn, conn, ack)
}

// syncBuffer is a log that several goroutines write.
type syncBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (s *syncBuffer) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.Write(p)
}

func (s *syncBuffer) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.String()
}

// Whoever is not let in gets a reason, and so does the log. Package identity has all kinds of bad
// certificates.
func TestWithoutACertificateNobodyGetsIn(t *testing.T) {
	log := &syncBuffer{}
	tg := serve(t, setup{network: "tcp", tls: tlsOffered, nbd: nbd.Options{Logger: slog.New(slog.NewTextHandler(log, nil))}})
	config := clientTLS(t, tg.certificates)
	config.Certificates = nil
	for version, says := range map[uint16]string{tls.VersionTLS12: "handshake failure", tls.VersionTLS13: "certificate required"} {
		config.MaxVersion = version
		h := greet(t, tg)
		err := h.StartTLS(within(t), config)
		if err == nil { // with TLS 1.3, the client has ended the handshake by then
			_, err = h.List(within(t))
		}
		if err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%s: the client learns %v, want %q", tls.VersionName(version), err, says)
		}
	}
	eventually(t, "the log says why", func() bool {
		return strings.Count(log.String(), "client didn't provide a certificate") == 2
	})
}

func TestARevokedClientIsCutOff(t *testing.T) {
	var revoked atomic.Bool
	tg := serve(t, setup{network: "tcp", tls: tlsRequired, nbd: nbd.Options{StallTimeout: time.Second}, check: func(c *x509.Certificate) error {
		if revoked.Load() && c.Subject.CommonName == "vm1" {
			return errors.New("revoked")
		}
		return nil
	}})
	c := connect(t, tg, client.StructuredReplies)
	alive(t, c)
	revoked.Store(true)
	eventually(t, "the connection ends", func() bool { return c.Read(within(t), make([]byte, 512), 0, 0) != nil })
}

// Whoever begins a TLS handshake and stops keeps no place that a client needs.
func TestHalfAHandshakeKeepsNobodyOut(t *testing.T) {
	const limit = 20
	tg := serve(t, setup{network: "tcp", tls: tlsRequired, nbd: nbd.Options{MaxConnections: limit}})
	hello := []byte{22, 3, 1, 2, 0, 1, 0, 1, 252, 3, 3} // of 512 bytes, which do not come
	for range 2 * limit {
		h := greet(t, tg)
		must(t, h.Option(within(t), client.OptStartTLS, nil, nil))
		_, _ = h.NetConn().Write(hello) // another may have its place already
	}
	alive(t, connect(t, tg, client.StructuredReplies))
}

// The end of the connection comes in order, so that a client can tell it from one that was cut.
func TestTLSEndsInOrder(t *testing.T) {
	tg := serve(t, setup{network: "tcp", tls: tlsRequired})
	c := connect(t, tg, client.StructuredReplies)
	must(t, c.Disconnect(within(t)))
	w := attach(t, tg, client.StructuredReplies)
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	must(t, tg.server.Drain(ctx))
	w.NetConn().SetReadDeadline(time.Now().Add(testTimeout))
	if _, err := w.Read(make([]byte, 1)); !errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("a drained client reads %v, want the end", err)
	}
}
