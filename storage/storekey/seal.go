package storekey

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"encoding/base64"
	"encoding/json"
	"encoding/json/jsontext"
	"fmt"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
)

// A sealed secret is a JSON string: sealedPrefix, followed by the nonce, the ciphertext and the tag of AES-256-GCM in
// base64. The plaintext is the JSON string that it replaces, with its quotes. The record's key is the additional data,
// so a sealed secret cannot be decrypted in another record.
const sealedPrefix = "curve-sealed1:"

// secretMembers names the JSON object members whose string values are secrets. They count at any depth, but only in
// records whose keys begin with one of secretPrefixes.
var (
	secretMembers  = []string{"secret", "key", "access_key", "secret_key", "session_token"}
	secretPrefixes = []string{"backup/", "iscsi/", "mirror/", backend.TaskRecords}
)

// curvePrefix begins the keys of the records for a CurveBS cluster. They have the form cbs/ID/KEY, where KEY is the
// usual key.
const curvePrefix = "cbs/"

// Prefixes returns the beginnings of the keys of all records that may have secrets.
func Prefixes() []string { return append(slices.Clone(secretPrefixes), curvePrefix) }

// IsSealed reports whether a secret that was read from a record is still sealed, because its store key is missing. Such
// a value must not be used as a password or key, since anyone with a data disk can read it. It may be written back to
// its record.
func IsSealed[T ~string | ~[]byte](secret T) bool {
	return strings.HasPrefix(string(secret), sealedPrefix)
}

// ErrMissing says that no store key opens a secret.
var ErrMissing = fmt.Errorf("%w: the store key is missing", backend.ErrDenied)

// Missing returns the error for an attempt to use a sealed secret. secret names it, and cure says how to enter it
// again.
func Missing(secret, cure string) error {
	return fmt.Errorf("%w for %s: put %s back, or %s", ErrMissing, secret, FileName, cure)
}

// Bytes is a binary secret. In JSON it is in base64, unless it is sealed.
type Bytes []byte

// MarshalText implements encoding.TextMarshaler.
func (b Bytes) MarshalText() ([]byte, error) {
	if IsSealed(b) {
		return b, nil
	}
	return base64.StdEncoding.AppendEncode(nil, b), nil
}

// UnmarshalText implements encoding.TextUnmarshaler.
func (b *Bytes) UnmarshalText(text []byte) (err error) {
	if IsSealed(text) {
		*b = bytes.Clone(text)
		return nil
	}
	*b, err = base64.StdEncoding.AppendDecode(nil, text)
	return err
}

// Count returns how many secrets of a record are readable, and how many are sealed.
func Count(r backend.Record) (readable, sealed int) {
	replaceSecrets(r, func(secret []byte) []byte {
		if IsSealed(secret[1:]) {
			sealed++
		} else {
			readable++
		}
		return secret
	})
	return readable, sealed
}

// Seal returns the data of a record with all its secrets sealed. It makes the first key when it needs one.
func (r *Ring) Seal(record backend.Record) ([]byte, error) {
	if readable, _ := Count(record); readable == 0 {
		return record.Data, nil
	}
	if r == nil {
		return nil, fmt.Errorf("%w: this program has no store key, and so cannot store a secret", backend.ErrNotSupported)
	}
	if r.sealer.Load() == nil {
		if err := r.Ensure(); err != nil {
			return nil, fmt.Errorf("%w: a secret cannot be sealed: %v", backend.ErrInvalid, err)
		}
	}
	aead := r.sealer.Load().cipher()
	data := replaceSecrets(record, func(secret []byte) []byte {
		if IsSealed(secret[1:]) {
			return secret
		}
		sealed := aead.Seal(nil, nil, secret, []byte(record.Key))
		return []byte(`"` + sealedPrefix + base64.RawStdEncoding.EncodeToString(sealed) + `"`)
	})
	if len(data) > backend.MaxRecordData {
		return nil, fmt.Errorf("%w: record %q has %d bytes once its secrets are sealed, and may have %d: give it fewer users, units or initiators",
			backend.ErrInvalid, record.Key, len(data), backend.MaxRecordData)
	}
	return data, nil
}

// Unseal returns a record as it was before Seal. Secrets that no key of the ring opens stay sealed.
func (r *Ring) Unseal(record backend.Record) backend.Record {
	if !bytes.Contains(record.Data, []byte(sealedPrefix)) {
		return record
	}
	record.Data = replaceSecrets(record, func(secret []byte) []byte {
		text, found := bytes.CutPrefix(secret[1:len(secret)-1], []byte(sealedPrefix))
		sealed, err := base64.RawStdEncoding.AppendDecode(nil, text)
		if !found || err != nil {
			return secret
		}
		for _, k := range r.all() {
			if plain, err := k.cipher().Open(nil, nil, sealed, []byte(record.Key)); err == nil {
				return plain
			}
		}
		return secret
	})
	return record
}

func (k *key) cipher() cipher.AEAD {
	block, _ := aes.NewCipher(k[:])                // fails only for another size
	aead, _ := cipher.NewGCMWithRandomNonce(block) // fails only for another cipher
	return aead
}

// replaceSecrets returns the data of a record with each secret replaced by the result of replace. Argument and result
// are JSON strings with their quotes. All other bytes stay as they are, including any after a syntax error.
func replaceSecrets(r backend.Record, replace func(secret []byte) []byte) []byte {
	name := r.Key
	if rest, found := strings.CutPrefix(name, curvePrefix); found {
		_, name, _ = strings.Cut(rest, "/")
	}
	if !slices.ContainsFunc(secretPrefixes, func(prefix string) bool { return strings.HasPrefix(name, prefix) }) {
		return r.Data
	}
	var out []byte
	copied := 0
	decoder := jsontext.NewDecoder(bytes.NewBuffer(r.Data), json.DefaultOptionsV1())
	for {
		token, err := decoder.ReadToken()
		if err != nil {
			return append(out, r.Data[copied:]...)
		}
		container, tokens := decoder.StackIndex(decoder.StackDepth())
		isName := container == '{' && tokens%2 == 1
		if !isName || !slices.Contains(secretMembers, token.String()) || decoder.PeekKind() != '"' {
			continue
		}
		secret, err := decoder.ReadValue()
		if err != nil {
			return append(out, r.Data[copied:]...)
		}
		end := int(decoder.InputOffset())
		out = append(out, r.Data[copied:end-len(secret)]...)
		out = append(out, replace(secret)...)
		copied = end
	}
}
