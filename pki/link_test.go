package pki

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/socket"
)

// links are those of a role that shares the directory.
func links(t *testing.T, dir string, role Role, mode Mode) *Links {
	t.Helper()
	_, err := Found(dir)
	must(t, err)
	k, err := OpenLinks(dir, mode, optionsOf(role))
	must(t, err)
	return k
}

// echo answers each connection with what it says, until the listener is closed. It hangs up on who
// begins with TLS, as servers do that do not know it.
func echo(t *testing.T, l net.Listener) (address string) {
	t.Helper()
	var serving sync.WaitGroup
	serving.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			serving.Go(func() {
				defer conn.Close()
				first := make([]byte, 1)
				if _, err := io.ReadFull(conn, first); err != nil || first[0] == 22 {
					return
				}
				conn.Write(first)
				io.Copy(conn, struct{ io.Reader }{conn})
			})
		}
	})
	t.Cleanup(func() { l.Close(); serving.Wait() })
	return l.Addr().String()
}

func listen(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	return l
}

// says sends a word and wants it back.
func says(conn net.Conn) error {
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(time.Minute))
	if _, err := conn.Write([]byte("word")); err != nil {
		return err
	}
	b := make([]byte, 4)
	_, err := io.ReadFull(conn, b)
	if err == nil && string(b) != "word" {
		err = errors.New("another word came back")
	}
	return err
}

func (k *Links) talk(t *testing.T, to Role, address string) error {
	t.Helper()
	dial := k.Dial(to)
	if dial == nil {
		conn, err := net.Dial("tcp", address)
		must(t, err)
		return says(conn)
	}
	conn, err := dial(t.Context(), address)
	if err != nil {
		return err
	}
	return says(conn)
}

func TestLinksLetInWhoHasTheRole(t *testing.T) {
	dir, elsewhere := t.TempDir(), t.TempDir()
	server := links(t, dir, Chunkserver, ModeRequire)
	address := echo(t, server.Listen(listen(t), Gateway, MDS))
	for _, c := range []struct {
		who  string
		from *Links
		to   Role
		says string // "" for success
	}{
		{"a gateway", links(t, dir, Gateway, ModeRequire), Chunkserver, ""},
		{"an MDS", links(t, dir, MDS, ModeAccept), Chunkserver, ""},
		{"a chunkserver", links(t, dir, Chunkserver, ModeRequire), Chunkserver, "bad certificate"},
		{"a gateway that wants an MDS", links(t, dir, Gateway, ModeRequire), MDS, "the role chunkserver"},
		{"a gateway of another cluster", links(t, elsewhere, Gateway, ModeRequire), Chunkserver, "another cluster"},
		{"somebody without TLS", nil, Chunkserver, "EOF"},
	} {
		t.Run(c.who, func(t *testing.T) {
			err := c.from.talk(t, c.to, address)
			if (err == nil) != (c.says == "") || err != nil && !strings.Contains(err.Error(), c.says) {
				t.Errorf("learns %v, want %q", err, c.says)
			}
		})
	}
	// A client of volumes is none of the cluster's servers.
	conn, err := tls.Dial("tcp", address, func() *tls.Config { c := newClient(t, dir, "vm1"); c.InsecureSkipVerify = true; return c }())
	if err == nil {
		err = says(conn)
	}
	if err == nil {
		t.Error("a client's certificate lets it in")
	}
}

// A cluster changes to TLS one server after the other: each goes from off to accept, and later to
// require. All reach each other at each step.
// counting counts the connections of a listener.
type counting struct {
	net.Listener
	accepted atomic.Int64
}

func (l *counting) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	l.accepted.Add(1)
	return c, err
}

func TestWhoIsRefusedDoesNotKeepTheServerBusy(t *testing.T) {
	dir := t.TempDir()
	server, member := links(t, dir, Chunkserver, ModeRequire), links(t, dir, Chunkserver, ModeRequire)
	for name, client := range map[string]*Links{"by the server": links(t, dir, Gateway, ModeRequire), "by the client": links(t, t.TempDir(), Chunkserver, ModeRequire)} {
		port := &counting{Listener: listen(t)}
		address := echo(t, server.Listen(port, Chunkserver))
		try := func(k *Links) error {
			c, err := k.Dial(Chunkserver)(t.Context(), address)
			if err != nil {
				return err
			}
			defer c.Close()
			if k == member {
				return says(c)
			}
			_, err = c.Read(make([]byte, 1))
			return err
		}
		for range 1000 {
			if try(client) == nil {
				t.Fatalf("refused %s: it gets in", name)
			}
		}
		if n := port.accepted.Load(); n > 20 {
			t.Errorf("refused %s: %d of 1000 attempts have cost a handshake", name, n)
		}
		must(t, try(member))
	}
}

func TestLinksOfAClusterThatChanges(t *testing.T) {
	dir := t.TempDir()
	for _, c := range []struct{ client, server Mode }{
		{ModeOff, ModeAccept}, {ModeAccept, ModeOff}, {ModeAccept, ModeAccept}, {ModeAccept, ModeRequire}, {ModeRequire, ModeAccept}, {ModeRequire, ModeRequire},
	} {
		t.Run(string(c.client+" to "+c.server), func(t *testing.T) {
			var from, at *Links
			if c.client != ModeOff {
				from = links(t, dir, Gateway, c.client)
			}
			if c.server != ModeOff {
				at = links(t, dir, MDS, c.server)
			}
			must(t, from.talk(t, MDS, echo(t, at.Listen(listen(t), Gateway))))
		})
	}
}

func TestBuffersArriveAsTheyWere(t *testing.T) {
	dir := t.TempDir()
	l := links(t, dir, MDS, ModeRequire).Listen(listen(t), Gateway)
	defer l.Close()
	var want []byte
	var pieces net.Buffers
	for i := range 40 {
		piece := bytes.Repeat([]byte{byte(i)}, i*i*97)
		pieces, want = append(pieces, piece), append(want, piece...)
	}
	sent := make(chan error, 1)
	go func() {
		conn, err := links(t, dir, Gateway, ModeRequire).Dial(MDS)(t.Context(), l.Addr().String())
		if err == nil {
			err = errors.Join(conn.(socket.Conn).WriteBuffers(pieces), conn.Close())
		}
		sent <- err
	}()
	conn, err := l.Accept()
	must(t, err)
	defer conn.Close()
	first, err := conn.(interface{ Peek(int) ([]byte, error) }).Peek(5)
	if err != nil || !bytes.Equal(first, want[:5]) {
		t.Errorf("peeked %v, %v", first, err)
	}
	got, err := io.ReadAll(conn)
	if err := errors.Join(err, <-sent); err != nil || !bytes.Equal(got, want) {
		t.Errorf("%d bytes of %d arrived, %v", len(got), len(want), err)
	}
}

func TestCertificatesOfAllRolesShareADirectory(t *testing.T) {
	dir := t.TempDir()
	for _, role := range []Role{MDS, Chunkserver, Gateway, Admin} {
		links(t, dir, role, ModeRequire)
	}
	for _, name := range []string{"mds-cert.pem", "chunkserver-cert.pem", "server-cert.pem", "admin-cert.pem"} {
		if _, err := os.Stat(filepath.Join(dir, name)); err != nil {
			t.Error(err)
		}
	}
}

// A server on another machine needs no key of the authority.
func TestServersThatCannotSign(t *testing.T) {
	dir, out := t.TempDir(), filepath.Join(t.TempDir(), "cs2")
	at := links(t, dir, MDS, ModeRequire)
	_, err := IssueMember(dir, Chunkserver, "cs2", nil, out)
	must(t, err)
	if _, err := os.Stat(filepath.Join(out, authorityKeyFile)); err == nil {
		t.Error("it has the key of the authority")
	}
	must(t, links(t, out, Chunkserver, ModeRequire).talk(t, MDS, echo(t, at.Listen(listen(t), Chunkserver))))
	if _, err := IssueMember(dir, Client, "vm1", nil, t.TempDir()); !errors.Is(err, backend.ErrInvalid) {
		t.Errorf("a server that is a client: %v", err)
	}
	if _, err := Open(out, Options{Role: Gateway, Name: "x", Logger: slog.New(slog.DiscardHandler)}); !errors.Is(err, ErrNoCertificate) {
		t.Errorf("it makes itself a gateway: %v", err)
	}
}
