package pki

import (
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

func TestOnlyWhoHasADataDirectoryProvesIt(t *testing.T) {
	s := newSite(t)
	honest, thief := s.join(Chunkserver), s.join(Chunkserver)
	public, key, err := ed25519.GenerateKey(nil)
	must(t, err)
	_, otherKey, err := ed25519.GenerateKey(nil)
	must(t, err)
	uuid := backend.UUIDOf(public)
	passes := func(m *machine, as string) bool {
		conn, err := backend.DialChunkserver(s.first.Dial(Chunkserver), func() string { return as })(t.Context(), m.address)
		return err == nil && says(conn) == nil
	}
	honest.Prove(key)
	must(t, Renew(s.first.dir))
	for _, when := range []string{"a new authority", "new certificates"} {
		s.eachLearns(when)
		if !passes(honest, uuid) || passes(thief, uuid) {
			t.Errorf("%s: the owner is refused, or a server without a proof passes", when)
		}
	}
	if !passes(thief, "00000000-0000-4000-8000-000000000000") {
		t.Error("a directory without a key is refused")
	}
	own, theirs := *thief.source.current.Load(), honest.proven.Load().with.own.Certificate
	signed := func(public any) []byte {
		template := &x509.Certificate{SerialNumber: proofSerial(own.own.Leaf)}
		c, err := sign(template, template, public, otherKey)
		must(t, err)
		return c.Raw
	}
	for name, proof := range map[string][]byte{"replayed": theirs[len(theirs)-1], "forged": signed(public), "of another directory": signed(otherKey.Public())} {
		m := own
		m.own.Certificate = append(slices.Clip(m.own.Certificate), proof)
		thief.source.current.Store(&m)
		if passes(thief, uuid) {
			t.Errorf("a proof passes that is %s", name)
		}
	}
}

// counted counts what passes a connection.
type counted struct {
	net.Conn
	read, longestWrite int
}

func (c *counted) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.read += n
	return n, err
}

func (c *counted) Write(b []byte) (int, error) {
	c.longestWrite = max(c.longestWrite, len(b))
	return c.Conn.Write(b)
}

// See smallKeys.
func TestAHandshakeWithProofsFitsTheSmallestMTU(t *testing.T) {
	dir, o := t.TempDir(), optionsOf(Chunkserver)
	o.Name = strings.Repeat("n", 63)
	open(t, dir, o)
	k := links(t, dir, Chunkserver, ModeRequire)
	k.Prove(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)))
	m, err := k.material()
	must(t, err)
	raw, err := net.Dial("tcp", echo(t, k.Listen(listen(t), Chunkserver)))
	must(t, err)
	defer raw.Close()
	conn := &counted{Conn: raw}
	must(t, tls.Client(conn, m.dialConfig(Chunkserver)).Handshake())
	t.Logf("the server sends %d bytes at once, the client %d", conn.read, conn.longestWrite)
	if max(conn.read, conn.longestWrite) > 1280 {
		t.Error("that is above 1280")
	}
}
