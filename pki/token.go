package pki

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// TokenPrefix is how every token begins.
const TokenPrefix = "curve1."

// tokenRoles are those that can join. Their order is part of the format.
var tokenRoles = []Role{MDS, Chunkserver, Gateway}

// token lets a machine get a certificate, and authenticates both sides: the machine checks the MDS by Authority, and
// any MDS can check Secret. As a text it is TokenPrefix and these fields, big-endian, in base64. The metadata know
// nothing of a token until it is used.
type token struct {
	Role    uint8 // in tokenRoles, or machineRole or gatewayMachineRole
	ID      [8]byte
	Cluster [8]byte
	Expires int64 // Unix seconds
	// Authority is the hash of the authority's certificate.
	Authority [sha256.Size]byte
	// Secret is a MAC of the rest, under the authority's key.
	Secret [16]byte
}

// NewToken returns a token for one server of a role. It returns backend.ErrInvalid if the role cannot join, or the
// directory cannot sign.
func NewToken(dir string, role Role, life time.Duration) (text string, err error) {
	i := slices.Index(tokenRoles, role)
	if i < 0 {
		return "", fmt.Errorf("%w: role %q: use %s, %s or %s", backend.ErrInvalid, role, MDS, Chunkserver, Gateway)
	}
	t, err := newToken(dir, uint8(i), life)
	if err != nil {
		return "", err
	}
	return t.text(), nil
}

func newToken(dir string, role uint8, life time.Duration) (t token, err error) {
	err = signing(dir, func(_ *trust, a *authority) error {
		t = token{Role: role, Expires: time.Now().Add(life).Unix(), Authority: sha256.Sum256(a.certificate.Raw)}
		_, _ = rand.Read(t.ID[:]) // never fails
		id, _ := hex.DecodeString(strings.TrimPrefix(a.cluster, "c"))
		copy(t.Cluster[:], id)
		if t.Secret, err = a.secretOf(t); err != nil {
			return err
		}
		return noteToken(dir, t, a.certificate)
	})
	return t, err
}

func (t token) isInvitation() bool { return t.Role == machineRole || t.Role == gatewayMachineRole }

func (t token) role() Role {
	if t.isInvitation() {
		return "machine"
	}
	return tokenRoles[t.Role]
}

func (t token) cluster() string { return clusterName(t.Cluster) }

// id identifies the token, and is no secret.
func (t token) id() string { return hex.EncodeToString(t.ID[:]) }

func (t token) text() string {
	b, _ := binary.Append(nil, binary.BigEndian, t) // all fields have a fixed size
	return TokenPrefix + base64.RawURLEncoding.EncodeToString(b)
}

// errNoToken does not repeat the text, which may be most of a secret.
var errNoToken = fmt.Errorf("%w: that is no token: give the whole line that `curve-nbd token create` has printed", backend.ErrInvalid)

func parseToken(text string) (t token, err error) {
	if len(text) != len(t.text()) {
		return t, errNoToken
	}
	b, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(text, TokenPrefix))
	if err == nil {
		_, err = binary.Decode(b, binary.BigEndian, &t)
	}
	if err != nil || int(t.Role) >= len(tokenRoles) && !t.isInvitation() || t.text() != text {
		return token{}, errNoToken
	}
	return t, nil
}

func (a *authority) secretOf(t token) ([16]byte, error) {
	key, err := encodeKeys(a.key)
	t.Secret = [16]byte{}
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte(t.text()))
	return [16]byte(mac.Sum(nil)), err
}

// checkToken checks a token's MAC and expiry. It does not check whether the token was used.
func (a *authority) checkToken(t token, now time.Time) error {
	secret, err := a.secretOf(t)
	switch {
	case err != nil:
		return err
	case !hmac.Equal(secret[:], t.Secret[:]):
		return fmt.Errorf("%w: the token was altered, or made before `cert renew` or the lockout of an MDS: make another one", backend.ErrDenied)
	case now.Unix() > t.Expires:
		return fmt.Errorf("%w: the token expired at %s, and the clock of the MDS says %s: make another one",
			backend.ErrDenied, time.Unix(t.Expires, 0).UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339))
	}
	return nil
}
