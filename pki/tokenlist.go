package pki

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"math/big"
	"path/filepath"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
)

// A token is signed with the key of an authority, so a machine that is locked out could forge one. A lockout must
// therefore list the tokens that stay valid. For that, each directory records the tokens that it has made in
// tokensFile. Each line has the marks of a token and of its authority.
const (
	tokensFile = "tokens.txt"
	// notedTokens is how many tokens the file keeps, which is far more than are unused at a time.
	notedTokens = 64
)

func (t token) mark() mark { return markOf([]byte(t.text())) }

// serial is the number under which a cancelled token stands in the list of revoked certificates.
func (t token) serial() string {
	hash := sha256.Sum256(fmt.Append(nil, "token ", t.id()))
	return new(big.Int).SetBytes(hash[:19]).String() // RFC 5280, 4.1.2.2
}

func notedIn(dir string) []string {
	text, _ := readFile(filepath.Join(dir, tokensFile)) // without it, a lockout ends the tokens
	return slices.Collect(strings.Lines(string(text)))
}

// noteToken adds a new token. The caller has locked the directory.
func noteToken(dir string, t token, by *x509.Certificate) error {
	lines := append(notedIn(dir), fmt.Sprintln(t.mark(), markOfCertificate(by)))
	return writeFile(filepath.Join(dir, tokensFile), []byte(strings.Join(lines[max(0, len(lines)-notedTokens):], "")))
}

// tokensIn returns the tokens that the newest authority of a directory takes, as far as the directory knows them.
func tokensIn(dir string) (tokens []mark) {
	t, err := loadTrust(dir)
	if err != nil {
		return nil
	}
	for _, line := range notedIn(dir) {
		var one, by mark
		if _, err := fmt.Sscan(line, &one, &by); err == nil && by == markOfCertificate(t.authorities[0]) {
			tokens = append(tokens, one)
		}
	}
	for one := range marksIn(t.authorities[0], tokensScheme) {
		tokens = append(tokens, one)
	}
	return tokens
}

// judgeOf returns the authority that checks a token: the newest, or the token's own if a lockout has kept the token.
func (t *trust) judgeOf(given token) *authority {
	for _, c := range t.authorities {
		if key := keyOf(t.keys, c.PublicKey); key != nil && sha256.Sum256(c.Raw) == given.Authority && marksIn(t.authorities[0], tokensScheme)[given.mark()] {
			return &authority{certificate: c, key: key, cluster: t.cluster()}
		}
	}
	return t.signer()
}

// CancelToken makes a token or an invitation invalid. Machines that have joined with it keep their certificates. It
// returns backend.ErrInvalid for a text that is no token of this cluster.
func CancelToken(dir, text string) error {
	given, err := parseToken(text)
	if strings.Count(text, ".") > 1 {
		var invitation Invitation
		invitation, err = ParseInvitation(text)
		given = invitation.token
	}
	if err != nil {
		return err
	}
	defer tellOthers(context.Background(), dir)
	return signing(dir, func(t *trust, _ *authority) error {
		if given.cluster() != t.cluster() {
			return fmt.Errorf("%w: the token is of another cluster than %s", backend.ErrInvalid, dir)
		}
		t.revoked[given.serial()] = true
		return t.save(dir)
	})
}
