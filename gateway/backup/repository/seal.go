package repository

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"sync"

	"github.com/klauspost/compress/zstd"
)

// The codecs are created on first use, because most gateways never need their memory.
var (
	compressor = sync.OnceValue(func() *zstd.Encoder {
		return must(zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderCRC(false),
			zstd.WithWindowSize(frameSize), zstd.WithSingleSegment(true), zstd.WithEncoderConcurrency(4)))
	})
	decompressor = sync.OnceValue(func() *zstd.Decoder {
		return must(zstd.NewReader(nil, zstd.WithDecodeAllCapLimit(true), zstd.WithDecoderMaxMemory(maxManifestSize)))
	})
)

// must is for calls that fail only if their constant arguments are wrong.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func (r *Repository) derive(purpose string) []byte {
	return must(hkdf.Key(sha256.New, r.key, nil, "curve-backup "+purpose, KeySize))
}

// sealer encrypts the parts of one object. Each object has its own key, so random nonces do not collide,
// and no object can stand in for another.
type sealer struct {
	object string
	aead   cipher.AEAD // nil without encryption
}

// sealOverhead is a nonce and a tag.
const sealOverhead = 12 + 16

func (r *Repository) sealer(object string) sealer {
	if len(r.key) == 0 {
		return sealer{object: object}
	}
	return sealer{object, must(cipher.NewGCMWithRandomNonce(must(aes.NewCipher(r.derive("object " + object)))))}
}

func compress(dst, plain []byte) []byte { return compressor().EncodeAll(plain, dst[:0]) }

// seal appends what compress has made to dst.
func (s sealer) seal(dst, compressed []byte) []byte {
	if s.aead == nil {
		return append(dst, compressed...)
	}
	return s.aead.Seal(dst, nil, compressed, nil)
}

// open undoes seal and compress, for at most limit bytes.
func (s sealer) open(data []byte, limit uint64) (plain []byte, err error) {
	if s.aead != nil {
		data, err = s.aead.Open(nil, nil, data, nil)
	}
	var header zstd.Header
	if err != nil || header.Decode(data) != nil || header.FrameContentSize > limit {
		return nil, damaged(s.object)
	}
	if plain, err = decompressor().DecodeAll(data, make([]byte, 0, header.FrameContentSize)); err != nil {
		return nil, damaged(s.object)
	}
	return plain, nil
}
