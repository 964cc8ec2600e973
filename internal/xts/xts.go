// Package xts is AES-256-XTS (IEEE 1619) for runs of 512-byte sectors.
//
// golang.org/x/crypto/xts encrypts one block at a time, which leaves most of a processor's AES units idle. So amd64 has
// assembly that encrypts eight vectors at once, and other processors use that library.
package xts

import (
	"crypto/aes"

	"golang.org/x/crypto/xts"
)

const (
	// SectorSize is the data unit.
	SectorSize = 512
	// KeySize is that of the key for the data, followed by the key for the tweaks.
	KeySize = 64
)

// Cipher may be used concurrently.
type Cipher struct {
	portable *xts.Cipher
	// fast is nil if this processor has no assembly.
	fast *vectorCipher
}

// New returns the cipher of a key.
func New(key *[KeySize]byte) *Cipher {
	portable, _ := xts.NewCipher(aes.NewCipher, key[:]) // fails only for another size
	return &Cipher{portable, newVectorCipher(key)}
}

// Encrypt encrypts whole sectors, of which the first has the given number. dst and src must have the same length, and
// be the same memory or not overlap.
func (c *Cipher) Encrypt(dst, src []byte, sector uint64) { c.run(dst, src, sector, false) }

// Decrypt is the reverse of Encrypt.
func (c *Cipher) Decrypt(dst, src []byte, sector uint64) { c.run(dst, src, sector, true) }

func (c *Cipher) run(dst, src []byte, sector uint64, decrypt bool) {
	if len(dst) != len(src) || len(src)%SectorSize != 0 {
		panic("xts: the buffers are not the same number of whole sectors")
	}
	if c.fast != nil {
		c.fast.run(dst, src, sector, decrypt)
		return
	}
	one := c.portable.Encrypt
	if decrypt {
		one = c.portable.Decrypt
	}
	for off := 0; off < len(src); off += SectorSize {
		one(dst[off:][:SectorSize], src[off:][:SectorSize], sector)
		sector++
	}
}
