package xts

import (
	"encoding/binary"
	"math/bits"

	"github.com/klauspost/cpuid/v2"
)

const (
	blockSize = 16
	rounds    = 14
	// batch is the number of sectors whose tweaks are encrypted together. They fill one sector.
	batch = SectorSize / blockSize
)

// schedule has the round keys of AES-256.
type schedule [rounds + 1][blockSize]byte

// tweaks has the encrypted tweak of each sector in a batch.
type tweaks [batch * blockSize]byte

// These encrypt or decrypt 1 to batch sectors, with vectors of one or two blocks.

//go:noescape
func encrypt128(keys *schedule, dst, src []byte, t *tweaks)

//go:noescape
func decrypt128(keys *schedule, dst, src []byte, t *tweaks)

//go:noescape
func encrypt256(keys *schedule, dst, src []byte, t *tweaks)

//go:noescape
func decrypt256(keys *schedule, dst, src []byte, t *tweaks)

// subWord applies the S-box to each byte. It uses no table, whose cache lines would reveal the key.
func subWord(w uint32) uint32

//go:noescape
func invMixColumns(key *[blockSize]byte)

type vectorCipher struct {
	encrypt, decrypt, tweak schedule
	// wide says that the processor has AES for vectors of two blocks.
	wide bool
}

func newVectorCipher(key *[KeySize]byte) *vectorCipher {
	if !cpuid.CPU.Supports(cpuid.AESNI, cpuid.CLMUL, cpuid.AVX) {
		return nil
	}
	c := &vectorCipher{encrypt: expand(key[:KeySize/2]), tweak: expand(key[KeySize/2:])}
	c.wide = cpuid.CPU.Supports(cpuid.VAES, cpuid.VPCLMULQDQ, cpuid.AVX2)
	for i := range c.decrypt { // the equivalent inverse cipher of FIPS 197, section 5.3.5
		c.decrypt[i] = c.encrypt[rounds-i]
		if i > 0 && i < rounds {
			invMixColumns(&c.decrypt[i])
		}
	}
	return c
}

// expand is the key expansion of FIPS 197, section 5.2.
func expand(key []byte) (s schedule) {
	var w [4 * len(s)]uint32
	for i := range w {
		switch {
		case i < 8:
			w[i] = binary.LittleEndian.Uint32(key[4*i:])
		case i%8 == 0:
			w[i] = w[i-8] ^ subWord(bits.RotateLeft32(w[i-1], -8)) ^ 1<<(i/8-1)
		case i%8 == 4:
			w[i] = w[i-8] ^ subWord(w[i-1])
		default:
			w[i] = w[i-8] ^ w[i-1]
		}
		binary.LittleEndian.PutUint32(s[i/4][i%4*4:], w[i])
	}
	return s
}

var zeroTweaks tweaks

func (c *vectorCipher) run(dst, src []byte, sector uint64, decrypt bool) {
	for len(src) > 0 {
		var t tweaks
		for i := range batch {
			binary.LittleEndian.PutUint64(t[i*blockSize:], sector+uint64(i))
		}
		c.encryptBatch(&c.tweak, t[:], t[:], &zeroTweaks) // with a tweak of zero, XTS is plain AES for each block
		n := min(len(src), batch*SectorSize)
		switch {
		case !decrypt:
			c.encryptBatch(&c.encrypt, dst[:n], src[:n], &t)
		case c.wide:
			decrypt256(&c.decrypt, dst[:n], src[:n], &t)
		default:
			decrypt128(&c.decrypt, dst[:n], src[:n], &t)
		}
		dst, src, sector = dst[n:], src[n:], sector+batch
	}
}

func (c *vectorCipher) encryptBatch(keys *schedule, dst, src []byte, t *tweaks) {
	if c.wide {
		encrypt256(keys, dst, src, t)
	} else {
		encrypt128(keys, dst, src, t)
	}
}
