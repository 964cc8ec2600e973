// Package dhchap is the controller's side of DH-HMAC-CHAP, the authentication of NVMe over Fabrics. It does no IO.
package dhchap

import (
	"crypto/hmac"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"hash"
	"hash/crc32"
	"regexp"
)

var le = binary.LittleEndian

// hashes are the hash functions by their ids in secrets and messages.
var hashes = map[byte]func() hash.Hash{1: sha256.New, 2: sha512.New384, 3: sha512.New}

// Secret is that of a host or a subsystem.
type Secret struct {
	bytes []byte
	// transform, unless it is nil, derives the key from the secret and the name of its holder.
	transform func() hash.Hash
}

var secretForm = regexp.MustCompile(`^DHHC-1:0([0-3]):([A-Za-z0-9+/=]{48,92}):$`)

// ParseSecret reads DHHC-1:HASH:BASE64:, where the encoded bytes end in their CRC-32.
func ParseSecret(text []byte) (Secret, error) {
	parts := secretForm.FindSubmatch(text)
	if parts == nil {
		return Secret{}, errors.New("the secret does not have the form DHHC-1:00:BASE64: with its last colon: make one with `nvme gen-dhchap-key`")
	}
	b, err := base64.StdEncoding.AppendDecode(nil, parts[2])
	n := len(b) - crc32.Size
	if err != nil || n != 32 && n != 48 && n != 64 || le.Uint32(b[n:]) != crc32.ChecksumIEEE(b[:n]) {
		return Secret{}, errors.New("the secret does not match its own checksum: copy it again, or make one with `nvme gen-dhchap-key`")
	}
	return Secret{b[:n], hashes[parts[1][0]-'0']}, nil
}

func (s Secret) key(holder string) []byte {
	if s.transform == nil {
		return s.bytes
	}
	return mac(s.transform, s.bytes, []byte(holder+"NVMe-over-Fabrics"))
}

func mac(h func() hash.Hash, key, message []byte) []byte {
	m := hmac.New(h, key)
	m.Write(message)
	return m.Sum(nil)
}
