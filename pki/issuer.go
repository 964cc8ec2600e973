package pki

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// issuerProtocol is how servers get certificates from an MDS: one question and one answer in JSON, on its
// usual port, chosen by ALPN (RFC 7301). It is all that a peer without a certificate can reach.
const issuerProtocol = "curve-certificates/1"

// Limits of the protocol, in bytes.
const (
	maxJoin     = 64 << 10
	maxQuestion = 2 * maxFile
	maxAnswer   = 64 << 20
)

type question struct {
	// Token and Name are set by a machine that joins. All others present their certificates.
	Token string `json:"token,omitempty"`
	Name  string `json:"name,omitempty"`
	// Role and Brief count only with the token of an Invitation.
	Role  Role `json:"role,omitempty"`
	Brief bool `json:"brief,omitempty"`
	// Key asks for a certificate of this public key (PKIX), with the Hosts of a gateway.
	Key   []byte   `json:"key,omitempty"`
	Hosts []string `json:"hosts,omitempty"`
	// Revoked is the server's own revocation list. An MDS whose directory is from a backup learns from it.
	Revoked []byte `json:"revoked,omitempty"`
	// Known is the Sum of the last answer.
	Known string `json:"known,omitempty"`
	// TrustOnly says that the asking MDS does not want the list of issued certificates.
	TrustOnly bool `json:"trust_only,omitempty"`
	// Only an MDS may set these. Own asks for the answer's Own and Tokens. Trust has the sender's files, for the
	// receiver to merge.
	Own   bool        `json:"own,omitempty"`
	Trust *trustFiles `json:"trust,omitempty"`
	// Departure is the only question that an admin may ask.
	Departure *departure `json:"departure,omitempty"`
}

type answer struct {
	Error string `json:"error,omitempty"`
	// Again says that the error may be temporary. Leader is the MDS to ask next, if it is known.
	Again  bool   `json:"again,omitempty"`
	Leader string `json:"leader,omitempty"`
	// Certificate is in PEM, with the bridges.
	Certificate []byte `json:"certificate,omitempty"`
	// Trust and Issued are left out if the question's Known shows that the asker has them. Only an MDS gets the keys in
	// Trust, and Issued.
	Trust  *trustFiles `json:"trust,omitempty"`
	Issued []byte      `json:"issued,omitempty"`
	Sum    string      `json:"sum,omitempty"`
	// Own has the certificates that the servers on the MDS's machine have signed for themselves, in PEM, and Tokens the
	// tokens that were made there.
	Own    []byte `json:"own,omitempty"`
	Tokens []mark `json:"tokens,omitempty"`
	// Departed confirms a departure, which an MDS of release 3 ignores.
	Departed bool `json:"departed,omitempty"`

	// from is the certificate of the MDS. It is not sent, but taken from the handshake.
	from *x509.Certificate
}

// SpendFunc notes durably, for all MDS, that a token was used for the key with this hash. It returns
// backend.ErrDenied if the token was used for another key.
type SpendFunc func(ctx context.Context, id string, key [sha256.Size]byte) error

// issuer is the MDS's side of issuerProtocol.
type issuer struct {
	*Source
	spend  SpendFunc
	listed listingCache
}

// serve answers one question.
func (s *issuer) serve(ctx context.Context, conn *tls.Conn) error {
	var peer []*x509.Certificate
	if shown := conn.ConnectionState().PeerCertificates; len(shown) > 0 {
		var err error
		if peer, err = s.current.Load().verifyPeer(shown, x509.ExtKeyUsageClientAuth); err != nil {
			return err
		}
	}
	a, err := s.answer(ctx, conn, peer)
	if err != nil {
		a = answer{Error: err.Error(), Again: !errors.Is(err, backend.ErrDenied) && !errors.Is(err, backend.ErrInvalid)}
		if other, ok := errors.AsType[*backend.OtherMDSError](err); ok {
			a.Leader, err = other.Address, nil
		}
	}
	return errors.Join(err, json.NewEncoder(conn).Encode(a))
}

// answer serves a peer with this verified chain, or nil for one without a certificate.
func (s *issuer) answer(ctx context.Context, from io.Reader, peer []*x509.Certificate) (a answer, err error) {
	var q question
	if peer == nil {
		from = io.LimitReader(from, maxJoin)
	}
	if json.NewDecoder(io.LimitReader(from, maxQuestion)).Decode(&q) != nil || len(q.Hosts) > maxHosts {
		return a, fmt.Errorf("%w: that is no question for a certificate", backend.ErrInvalid)
	}
	var r request
	switch {
	case peer == nil:
		r, err = s.admit(ctx, q)
	case q.Departure != nil:
		if err = checkNotRevoked(s.dir, peer); err == nil {
			err = s.depart(ctx, *q.Departure, peer[0])
		}
		return answer{Departed: err == nil}, err
	default:
		r, err = renewalOf(peer[0], q.Hosts), s.recordQuestion(q, peer)
	}
	if err != nil {
		return a, err
	}
	if q.Key != nil {
		if a.Certificate, err = s.certify(r, q.Key, peer); err != nil {
			return a, err
		}
	}
	files, err := readTrustFiles(s.dir)
	if err == nil && r.role == MDS && peer != nil {
		err = checkNotRevoked(s.dir, peer) // check after reading the keys, which may come from a lockout of this very peer
	}
	if err != nil {
		return a, err
	}
	if r.role == MDS && q.Own {
		a.Own, a.Tokens = encodeCertificates(heldIn(s.dir)...), tokensIn(s.dir)
	}
	var issued listing
	if r.role != MDS {
		files.Keys = nil
	} else if !q.TrustOnly {
		if issued, err = s.listed.get(s.dir); err != nil {
			return a, err
		}
	}
	a.Sum = sumOf(files.Authorities, files.Revoked) + issued.sum
	if a.Sum != q.Known {
		a.Trust = &files
	}
	if !strings.HasSuffix(q.Known, issued.sum) {
		a.Issued = issued.text
	}
	return a, nil
}

var errLeft = fmt.Errorf("%w: the certificate is revoked", backend.ErrDenied)

// checkNotRevoked checks a peer against the files on disk, which may be some seconds newer than the state that the
// handshake has used.
func checkNotRevoked(dir string, peer []*x509.Certificate) error {
	t, err := loadTrust(dir)
	if err == nil && t.refuses(peer...) {
		return errLeft
	}
	return err
}

// recordQuestion stores what a server's question reveals: its certificate, its revocations and, from an MDS, its trust files.
func (s *issuer) recordQuestion(q question, peer []*x509.Certificate) error {
	role := nameIn(peer[0]).Role
	if !slices.Contains(tokenRoles, role) {
		return fmt.Errorf("%w: only servers renew their certificates", backend.ErrDenied)
	}
	if err := checkNotRevoked(s.dir, peer); err != nil {
		return err
	}
	if role == MDS && q.Trust != nil {
		defer waits.Wake(s.news)
		if err := (answer{Trust: q.Trust}).store(s.dir, MDS, nil); err != nil {
			return err
		}
	}
	s.noteShown(peer[0])
	return s.learn(q.Revoked, peer[1:])
}

// noteShown lists the certificate that a server presents. A renewed certificate is not listed when it is sent, because
// the server may fail to store it, and Forget would then lock the server out.
func (s *issuer) noteShown(c *x509.Certificate) {
	listed, _ := issuedTo(s.dir, nameIn(c).Name)
	if i := indexOfCertificate(listed, c); i >= 0 && !s.current.Load().supersedes(c, listed[i]) {
		return
	}
	// The server must get its answer even if this fails. Its next question tries again.
	if err := signing(s.dir, func(t *trust, _ *authority) error { return remember(s.dir, t, c) }); err != nil {
		s.sayUnstored.Do(func() {
			s.opts.Logger.Error("cannot list the certificate of a server", "name", nameIn(c).Name, "error", err)
		})
	}
}

// learn adds the entries of a server's revocation list. The list must be signed by a trusted authority, or by one in
// the server's verified chain, because this directory may predate a Renew.
func (s *issuer) learn(der []byte, vouched []*x509.Certificate) error {
	now := s.current.Load()
	if len(now.lists) > 0 && bytes.Equal(der, now.lists[0].Raw) {
		return nil
	}
	list, err := parseRevoked(der, slices.Concat(now.authorities, vouched))
	isNew := func(e x509.RevocationListEntry) bool { return !now.revoked[e.SerialNumber.String()] }
	if err != nil || !slices.ContainsFunc(list.RevokedCertificateEntries, isNew) {
		return nil
	}
	return signing(s.dir, func(t *trust, _ *authority) error {
		t.add(list)
		return t.save(s.dir)
	})
}

// admit checks the token of a joining machine, and returns the request for its certificate. It records the use of a
// single server's token, but not that of an invitation.
func (s *issuer) admit(ctx context.Context, q question) (r request, err error) {
	t, err := parseToken(q.Token)
	if err != nil {
		return r, err
	}
	now, err := loadTrust(s.dir) // the token may be of an authority that was made a moment ago
	if err != nil || now.signer() == nil {
		return r, errors.New("this MDS cannot sign certificates")
	}
	r = request{role: t.role(), name: shortName(q.Name) + t.suffix(), hosts: q.Hosts, life: serverLife}
	if t.isInvitation() {
		r, err = q.invited(t)
	}
	if err := errors.Join(err, now.judgeOf(t).checkToken(t, s.opts.now()), CheckName(r.name)); err != nil {
		return r, err
	}
	if now.revoked[t.serial()] {
		return r, fmt.Errorf("%w: the token was cancelled: make another one", backend.ErrDenied)
	}
	if r.role != MDS {
		r.serial = now.newSerial(r.name)
	}
	if t.isInvitation() {
		return r, nil
	}
	return r, s.spend(ctx, t.id(), sha256.Sum256(q.Key))
}

// certify signs a certificate for a key. peer is the asker's chain, or nil if it joins with a token.
func (s *issuer) certify(r request, key []byte, peer []*x509.Certificate) (chain []byte, err error) {
	r.key, err = x509.ParsePKIXPublicKey(key)
	if _, ok := r.key.(*ecdsa.PublicKey); err != nil || !ok {
		return nil, fmt.Errorf("%w: the key for a certificate must be one of ECDSA", backend.ErrInvalid)
	}
	err = signing(s.dir, func(t *trust, a *authority) error {
		if peer != nil && t.refuses(peer...) {
			return errLeft
		}
		c, err := a.issue(r, s.opts.now())
		if err != nil {
			return err
		}
		s.opts.Logger.Info("a server gets a certificate", "role", r.role, "name", r.name, "renewed", r.first != "")
		chain = a.chain(c)
		if r.first != "" || r.life == briefLife { // not listed: see noteShown and Invitation.StoreTemporaryCertificate
			return nil
		}
		return remember(s.dir, t, c)
	})
	return chain, err
}
