package image

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"hash"
	"io"
	"regexp"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/nbd/image/internal/unwrap"
)

// checksum is the SHA-256 that a source must have. A nil checksum accepts everything.
type checksum struct {
	want []byte
	// One of these has to match. With a Content-Encoding there are two, because the published sum may be
	// that of the encoded or of the decoded file.
	found []hash.Hash
}

// parseChecksum also accepts "sha256:SUM", and a line of sha256sum.
func parseChecksum(text string) (*checksum, error) {
	if text == "" {
		return nil, nil
	}
	var sums []string // one of each line: a file name may look like a sum too
	for line := range strings.Lines(text) {
		if digits := regexp.MustCompile(`\b[[:xdigit:]]{64}\b`).FindString(line); digits != "" {
			sums = append(sums, digits)
		}
	}
	if len(sums) > 1 {
		return nil, fmt.Errorf("%w: --sha256 has %d checksums: give only the line of this file", backend.ErrInvalid, len(sums))
	} else if len(sums) == 0 {
		return nil, fmt.Errorf("%w: --sha256 needs 64 hexadecimal digits, as sha256sum prints them", backend.ErrInvalid)
	}
	want, _ := hex.DecodeString(sums[0])
	return &checksum{want: want}, nil
}

func (c *checksum) hashed(r io.Reader) io.Reader {
	if c == nil {
		return r
	}
	h := sha256.New()
	c.found = append(c.found, h)
	return io.TeeReader(r, h)
}

// checked fails at the end of r if the sum is wrong.
func (c *checksum) checked(r io.Reader) io.Reader {
	if c == nil {
		return r
	}
	return unwrap.AtEnd(c.hashed(r), func() error {
		for _, h := range c.found {
			if bytes.Equal(h.Sum(nil), c.want) {
				return nil
			}
		}
		return fmt.Errorf("%w: the SHA-256 checksum of the source is %x, not %x: download it again, and check that --sha256 is the sum of this file before unpacking",
			backend.ErrInvalid, c.found[0].Sum(nil), c.want)
	})
}
