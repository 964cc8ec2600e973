package pb

import (
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// grantSize is the length of GRANT, which is a backend.Grant as it is:
//
//	 0 type=5 | 1 right | 2 zero u48
//	 8 volume u64
//	16 epoch u64
//	24 session u64
//	32 signature, 64 bytes
//
// The signature (Ed25519) covers the first 32 bytes, and the role and name in the holder's certificate.
// A client sends GRANT before the first OP that needs it, and only over TLS: older servers know neither.
const grantSize = grantHead + 64

const grantHead = 32

// MaxGrants bounds the grants of a stream. With the next GRANT, both sides forget all earlier ones.
const MaxGrants = 1 << 15

// Right is what a grant allows.
type Right uint8

// The rights are part of the protocol.
const (
	// RightRead: reads and flushes under the epoch.
	RightRead Right = iota + 1
	// RightWrite: also changes, under the epoch and the session.
	RightWrite
	// RightDelete: deleting the chunks of a volume that is being purged.
	RightDelete
)

// Grant is the decoded form of a backend.Grant.
type Grant struct {
	Right   Right
	Volume  backend.VolumeID
	Epoch   backend.Epoch
	Session backend.SessionID
}

// SignFunc signs with the key of the MDS, and VerifyFunc checks such a signature.
type (
	SignFunc   func(message []byte) (signature []byte)
	VerifyFunc func(message, signature []byte) bool
)

// Sign returns the grant for a holder.
func (g Grant) Sign(holder backend.Peer, sign SignFunc) []byte {
	b := []byte{byte(TypeGrant), byte(g.Right), 0, 0, 0, 0, 0, 0}
	b = le.AppendUint64(b, uint64(g.Volume))
	b = le.AppendUint64(b, uint64(g.Epoch))
	b = le.AppendUint64(b, uint64(g.Session))
	return append(b, sign(grantMessage(b, holder))...)
}

func grantMessage(b []byte, holder backend.Peer) []byte {
	return fmt.Appendf(nil, "%s%s/%s", b[:grantHead], holder.Role, holder.Name)
}

// ReadGrant reads a grant that holder shows. backend.ErrDenied.
func ReadGrant(b []byte, holder backend.Peer, verify VerifyFunc) (Grant, error) {
	if len(b) != grantSize || Type(b[0]) != TypeGrant || !verify(grantMessage(b, holder), b[grantHead:]) {
		return Grant{}, fmt.Errorf("%w: the MDS has not signed this grant for %s %s", backend.ErrDenied, holder.Role, holder.Name)
	}
	return Grant{
		Right: Right(b[1]), Volume: backend.VolumeID(le.Uint64(b[8:])),
		Epoch: backend.Epoch(le.Uint64(b[16:])), Session: backend.SessionID(le.Uint64(b[24:])),
	}, nil
}

// Allows says whether the grant covers an operation.
func (g Grant) Allows(op *backend.Op) bool {
	if g.Volume != op.Volume || g.Epoch != op.Epoch {
		return false
	}
	if op.Kind == backend.OpRead || op.Kind == backend.OpFlush {
		return g.Right == RightRead || g.Right == RightWrite
	}
	return g.Right == RightWrite && g.Session == op.Session
}
