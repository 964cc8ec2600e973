package pki

import (
	"context"
	"encoding/base64"
	"fmt"
	"hash/crc32"
	"log/slog"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// machineRole is the token.Role of an Invitation. The machine says which role it needs.
	machineRole = 255
	// gatewayMachineRole is that of an Invitation for machines that get only the roles Gateway and Viewer.
	gatewayMachineRole = 254
	// maxInvitation bounds the length of an invitation. It has room for seven host names of full length.
	maxInvitation = 4096
	// briefLife is the lifetime of the certificate of Invitation.StoreTemporaryCertificate.
	briefLife = time.Hour
)

// Invitation is the token of `cluster join`. Until it expires, any number of machines can get certificates for
// every role with it.
//
// As a text it has three parts with dots between them: a token, the addresses in base64, and a CRC-32 of both,
// which detects a line that was copied in part. The addresses need no MAC, because the token authenticates the MDS.
type Invitation struct {
	// MDS has at least one address, as HOST:PORT.
	MDS   []string
	token token
}

// NewInvitation returns the text of an invitation to the MDS at these addresses. dir must be able to sign.
func NewInvitation(dir string, mds []string, life time.Duration) (string, error) {
	t, err := newToken(dir, machineRole, life)
	return Invitation{MDS: mds, token: t}.text(), err
}

// NewGatewayInvitation is NewInvitation for machines that run only a gateway, and get no admin's rights.
func NewGatewayInvitation(dir string, mds []string, life time.Duration) (string, error) {
	t, err := newToken(dir, gatewayMachineRole, life)
	return Invitation{MDS: mds, token: t}.text(), err
}

// GatewayOnly reports whether the invitation gives only the roles Gateway and Viewer.
func (i Invitation) GatewayOnly() bool { return i.token.Role == gatewayMachineRole }

func (i Invitation) text() string {
	text := i.token.text() + "." + base64.RawURLEncoding.EncodeToString([]byte(strings.Join(i.MDS, ",")))
	return fmt.Sprintf("%s.%08x", text, crc32.ChecksumIEEE([]byte(text)))
}

// ParseInvitation reads the text of NewInvitation. Its error is a backend.ErrInvalid that does not repeat the text.
func ParseInvitation(text string) (i Invitation, err error) {
	const cure = "give the whole token that `curve-nbd cluster init` or `curve-nbd cluster token` has printed"
	if t, err := parseToken(text); err == nil && !t.isInvitation() {
		return i, fmt.Errorf("%w: that token is for a single %s: %s", backend.ErrInvalid, t.role(), cure)
	}
	damaged := fmt.Errorf("%w: the token is incomplete or damaged: %s", backend.ErrInvalid, cure)
	size := len(i.token.text())
	if len(text) <= size || len(text) > maxInvitation {
		return i, damaged
	}
	encoded, _, _ := strings.Cut(text[size+1:], ".")
	addresses, _ := base64.RawURLEncoding.DecodeString(encoded) // the comparison below finds an error
	i.MDS = strings.Split(string(addresses), ",")
	i.token, err = parseToken(text[:size])
	if err != nil || !i.token.isInvitation() || i.text() != text || slices.ContainsFunc(i.MDS, isNoAddress) {
		return Invitation{}, damaged
	}
	return i, nil
}

func isNoAddress(text string) bool {
	_, _, err := net.SplitHostPort(text)
	return err != nil
}

// Check returns backend.ErrInvalid if a directory has the certificates of another cluster.
func (i Invitation) Check(dir string) error { return i.token.checkDir(dir) }

// StoreTemporaryCertificate stores an admin certificate, or with GatewayOnly a viewer's, in an empty directory. With that, a machine can
// inspect the cluster before it joins. The certificate lasts an hour, and the MDS logs it but does not list it.
func (i Invitation) StoreTemporaryCertificate(ctx context.Context, dir, name string) error {
	role := Admin
	if i.GatewayOnly() {
		role = Viewer
	}
	return i.token.redeem(ctx, dir, i.MDS, Options{Role: role, Name: name, Logger: slog.New(slog.DiscardHandler), brief: true})
}

// Redeem obtains and stores a certificate for a role. It tries until an MDS answers or ctx ends, and returns
// backend.ErrDenied if the MDS refuses.
func (i Invitation) Redeem(ctx context.Context, dir string, o Options) error {
	if err := i.Check(dir); err != nil {
		return err
	}
	return i.token.redeem(ctx, dir, i.MDS, o)
}

// invited returns the request of a machine with an invitation. A full invitation lets the machine choose its name,
// because it could also become an MDS and sign any name.
func (q question) invited(t token) (request, error) {
	r := request{role: q.Role, name: shortName(q.Name), hosts: q.Hosts, life: serverLife}
	if t.Role == gatewayMachineRole {
		r.name += t.suffix()
		if q.Role != Gateway && q.Role != Viewer {
			return r, fmt.Errorf("%w: the token is for a gateway alone, not for the role %.20q", backend.ErrDenied, q.Role)
		}
	}
	switch forCommands := q.Role == Admin || q.Role == Viewer; {
	case forCommands && q.Brief:
		r.life = briefLife
	case forCommands: // commands do not renew their certificate
		r.life = ClientLife
	case !slices.Contains(tokenRoles, q.Role):
		return r, fmt.Errorf("%w: a machine cannot join with the role %.20q", backend.ErrInvalid, q.Role)
	}
	return r, nil
}
