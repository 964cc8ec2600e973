package pki

import (
	"crypto/sha256"
	"fmt"
	"math/big"
	"math/rand/v2"
)

// An MDS may not know all certificates of a name, because it was down or its directory is from a backup. It must be
// able to revoke them anyway. So the serial numbers of a name differ only in their last ownBits bits, and the number
// with zeros there stands for all of them: a generation. When that is revoked, the name's next generation begins.
const ownBits = 64

// generation returns the first generation of a name that is not revoked.
func (t *trust) generation(name string) *big.Int {
	for n := 0; ; n++ {
		hash := sha256.Sum256(fmt.Appendf(nil, "%s/%d", name, n))
		g := new(big.Int).SetBytes(hash[:11]) // a serial number has less than 20 bytes (RFC 5280, 4.1.2.2)
		g.Lsh(g, ownBits)
		if !t.revoked[g.String()] {
			return g
		}
	}
}

func (t *trust) newSerial(name string) *big.Int {
	own := new(big.Int).SetUint64(rand.Uint64() | 1)
	return own.Or(own, t.generation(name))
}

func generationOf(serial string) string {
	g, ok := new(big.Int).SetString(serial, 10)
	if !ok {
		return ""
	}
	return g.Lsh(g.Rsh(g, ownBits), ownBits).String()
}
