package embedded

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/strictjson"
)

const (
	// formatVersion is the format version of the data directory. The metadata and the chunks have their own.
	formatVersion = 1
	// formatWithIntents is its version while the intent log is in use.
	formatWithIntents = 2
	// maxIdentity bounds the identity file, in bytes.
	maxIdentity = 4096
)

// identity identifies a data directory.
type identity struct {
	Format  int       `json:"format"`
	UUID    string    `json:"uuid"`
	Created time.Time `json:"created"`
}

func newIdentity() identity {
	var u [16]byte
	rand.Read(u[:])
	u[6], u[8] = u[6]&0x0f|0x40, u[8]&0x3f|0x80 // RFC 9562: version 4, random
	return identity{
		Format:  formatVersion,
		UUID:    fmt.Sprintf("%x-%x-%x-%x-%x", u[:4], u[4:6], u[6:8], u[8:10], u[10:]),
		Created: time.Now().UTC().Truncate(time.Second),
	}
}

func (id identity) encode() ([]byte, error) {
	b, err := json.MarshalIndent(id, "", "  ")
	return append(b, '\n'), err
}

// decodeIdentity refuses anything that this program would not write. It checks the format version
// first, as a newer program may write something else.
func decodeIdentity(b []byte) (identity, error) {
	if len(b) > maxIdentity {
		return identity{}, fmt.Errorf("%w: more than %d bytes", backend.ErrInvalid, maxIdentity)
	}
	var newer struct {
		Format int `json:"format"`
	}
	if err := json.Unmarshal(b, &newer); err != nil {
		return identity{}, fmt.Errorf("%w: not JSON: %w", backend.ErrInvalid, err)
	}
	if newer.Format > formatWithIntents {
		return identity{}, fmt.Errorf("%w: format %d is newer than this program, which knows up to %d: use the newer program", backend.ErrNotSupported, newer.Format, formatWithIntents)
	}
	var id identity
	if err := strictjson.Decode(b, &id); err != nil {
		return identity{}, fmt.Errorf("%w: %w", backend.ErrInvalid, err)
	}
	if id.Format < 1 || id.UUID == "" || len(id.UUID) > 64 || id.Created.IsZero() {
		return identity{}, fmt.Errorf("%w: format, uuid or created is missing or wrong", backend.ErrInvalid)
	}
	return id, nil
}

func readIdentity(path string) (identity, error) {
	f, err := os.Open(path)
	if err != nil {
		return identity{}, osError(err)
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxIdentity+1))
	if err != nil {
		return identity{}, osError(err)
	}
	id, err := decodeIdentity(b)
	if err != nil {
		return identity{}, fmt.Errorf("identity file %s: %w", path, err)
	}
	return id, nil
}
