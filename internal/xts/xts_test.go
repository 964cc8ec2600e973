package xts

import (
	"bytes"
	"crypto/aes"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/hex"
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"golang.org/x/crypto/xts"
)

// TestIEEEVectors has vectors 10 to 12 of IEEE 1619, annex B: the first block of each ciphertext, and the SHA-256 of all of it.
func TestIEEEVectors(t *testing.T) {
	key, _ := hex.DecodeString("2718281828459045235360287471352662497757247093699959574966967627" +
		"3141592653589793238462643383279502884197169399375105820974944592")
	plain := make([]byte, SectorSize)
	for i := range plain {
		plain[i] = byte(i)
	}
	for sector, want := range map[uint64]string{
		0xff:     "1c3b3a102f770386e4836c99e370cf9b e97e974fa393af794f7a4684395814cf820de60a01eaec677d87b452e316b364",
		0xffff:   "77a31251618a15e6b92d1d66dffe7b50 def4fad29e95dfe1a24b1ad4620f86d7be094cced5b19e0b121aa82d9e6baf98",
		0xffffff: "e387aaa58ba483afa7e8eb469778317e 8bf44861a081dd660d91ce615b5cdfb4d5df9d72c3025c12e67cc0ae097fa5d5",
	} {
		for name, c := range variants((*[KeySize]byte)(key)) {
			data := bytes.Clone(plain)
			c.Encrypt(data, data, sector)
			if got := fmt.Sprintf("%x %x", data[:16], sha256.Sum256(data)); got != want {
				t.Errorf("%s, sector %#x: %s, want %s", name, sector, got, want)
			}
		}
	}
}

func FuzzAgreesWithTheLibrary(f *testing.F) {
	for i, sector := range []uint64{0, 1, 1<<32 - 3, 1 << 53, math.MaxUint64 - 5} {
		for _, sectors := range []uint8{0, 1, 8, 31, 32, 33, 100} {
			f.Add([]byte{byte(i), sectors}, sector, sectors, uint8(i))
		}
	}
	f.Fuzz(func(t *testing.T, seed []byte, sector uint64, sectors, misaligned uint8) {
		key := sha512.Sum512(seed)
		plain := make([]byte, int(misaligned)+int(sectors)*SectorSize)[misaligned:]
		_, _ = rand.NewChaCha8(sha256.Sum256(seed)).Read(plain)
		library, _ := xts.NewCipher(aes.NewCipher, key[:])
		want := make([]byte, len(plain))
		for i := range int(sectors) {
			library.Encrypt(want[i*SectorSize:][:SectorSize], plain[i*SectorSize:][:SectorSize], sector+uint64(i))
		}
		for name, c := range variants(&key) {
			guarded := make([]byte, len(plain)+2*SectorSize+int(misaligned))
			got := guarded[SectorSize+int(misaligned):][:len(plain)]
			c.Encrypt(got, plain, sector)
			if !bytes.Equal(got, want) {
				t.Fatalf("%s encrypts differently", name)
			}
			c.Decrypt(got, got, sector)
			if !bytes.Equal(got, plain) {
				t.Fatalf("%s does not decrypt what it has encrypted", name)
			}
			clear(got)
			if bytes.Count(guarded, []byte{0}) != len(guarded) {
				t.Fatalf("%s writes outside its buffer", name)
			}
		}
	})
}

func BenchmarkEncrypt(b *testing.B) {
	for name, c := range variants(new([KeySize]byte)) {
		for _, size := range []int{4 << 10, 1 << 20} {
			b.Run(fmt.Sprint(name, "/", size), func(b *testing.B) {
				dst, src := make([]byte, size), make([]byte, size)
				b.SetBytes(int64(size))
				for b.Loop() {
					c.Encrypt(dst, src, 0)
				}
			})
		}
	}
}
