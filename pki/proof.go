package pki

import (
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/x509"
	"math/big"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// With the role alone, any chunkserver could vote and answer reads as another one. Its id cannot be in the certificate,
// which is issued earlier and shared by the servers of a machine, and disks move between machines. So each data
// directory has a key, from which its UUID is derived, and the chunkserver appends a proof to its chain: a certificate
// that this key has signed for itself. Its serial number is a hash of the key that does the handshake, so nobody else
// can use it. Peers that do not know proofs ignore it. A directory that was created without a key has no such
// protection.

// Prove makes later connections prove that this is the chunkserver whose data directory has the key.
func (k *Links) Prove(key ed25519.PrivateKey) {
	if k != nil {
		k.directoryKey.Store(&key)
	}
}

// proven is a material (of), and its copy with the proof appended to the chain (with).
type proven struct{ of, with *material }

// material returns what is in force, with the proof if there is a key.
func (k *Links) material() (*material, error) {
	m, key := k.source.current.Load(), k.directoryKey.Load()
	if key == nil {
		return m, nil
	}
	if last := k.proven.Load(); last != nil && last.of == m {
		return last.with, nil
	}
	template := &x509.Certificate{SerialNumber: proofSerial(m.own.Leaf), NotBefore: m.own.Leaf.NotBefore, NotAfter: m.own.Leaf.NotAfter}
	proof, err := sign(template, template, key.Public(), *key)
	if err != nil {
		return nil, err
	}
	with := *m
	with.own.Certificate = append(slices.Clip(m.own.Certificate), proof.Raw)
	k.proven.Store(&proven{m, &with})
	return &with, nil
}

func proofSerial(leaf *x509.Certificate) *big.Int {
	hash := sha256.Sum256(leaf.RawSubjectPublicKeyInfo)
	return new(big.Int).SetBytes(hash[:19]) // RFC 5280, 4.1.2.2
}

// provenUUID returns the data directory that a peer's chain proves, "" for none.
func provenUUID(shown []*x509.Certificate) string {
	proof := shown[len(shown)-1]
	key, ok := proof.PublicKey.(ed25519.PublicKey)
	if !ok || proof.SerialNumber.Cmp(proofSerial(shown[0])) != 0 || !ed25519.Verify(key, proof.RawTBSCertificate, proof.Signature) {
		return ""
	}
	return backend.UUIDOf(key)
}
