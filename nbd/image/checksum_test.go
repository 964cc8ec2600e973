package image

import (
	"strings"
	"testing"
)

func TestChecksumIsFoundInOneLine(t *testing.T) {
	sum := strings.Repeat("aB", 32)
	for text, valid := range map[string]bool{"sha256:" + sum: true, sum + " *f\r\n": true, "SHA256 (f) = " + sum: true, sum + sum: false, sum + "\n" + sum: false} {
		if c, err := parseChecksum(text); (err == nil) != valid || valid && c.want[31] != 0xab {
			t.Errorf("%q: %v", text, err)
		}
	}
}
