package plain

import (
	"fmt"
	"io/fs"
	"regexp"
	"strconv"
	"strings"

	"github.com/docker/go-units"
)

// maxSize is 1 EiB. The sum of a few such sizes still fits into an int64.
const maxSize = 1 << 60

// ParseSize reads a size in bytes: 512M, 10G, 10GiB, 1.5T, or plain bytes. All
// units are powers of 1024, as in qemu-img and lvcreate: 10G is 10 GiB.
func ParseSize(what, text string) (int64, error) {
	bad := func(why string) error {
		return fmt.Errorf("%w: %s %q %s: give a size like 512M, 10G, 10GiB, 1.5T, or bytes", fs.ErrInvalid, what, text, why)
	}
	trimmed := strings.Join(strings.Fields(text), " ")
	if strings.HasSuffix(strings.ToLower(trimmed), "i") { // as Kubernetes writes it
		trimmed += "B"
	}
	// go-units answers -1 for both "cannot read" and "below zero".
	if strings.HasPrefix(trimmed, "-") {
		return 0, bad("is negative")
	}
	// It computes in float64, which cannot tell neighbouring bytes apart from
	// 8 PiB on; a plain count needs no unit.
	n, err := strconv.ParseInt(trimmed, 10, 64)
	if number := exbibytes.FindStringSubmatch(trimmed); number != nil { // go-units ends at P
		count, _ := strconv.ParseFloat(number[1], 64)
		trimmed = strconv.FormatFloat(count*1024, 'f', -1, 64) + "P"
	}
	if err != nil {
		n, err = units.RAMInBytes(trimmed)
	}
	switch {
	case strings.Contains(trimmed, ","):
		return 0, bad("is not a size, as its comma may mark a fraction or thousands")
	case err != nil || strings.ContainsAny(trimmed, "+eExX_"):
		return 0, bad("is not a size")
	case n < 0 || n > maxSize:
		// Its conversion from float64 wraps round for what is too large.
		return 0, bad(fmt.Sprintf("is above the limit of %d bytes", int64(maxSize)))
	case n == 0:
		return 0, bad("is zero")
	}
	return n, nil
}

// SizeDoubt returns a warning for the size of a volume or a bandwidth that seems to lack its unit, or "".
func SizeDoubt(text string) string {
	text = strings.TrimSpace(text)
	n, err := ParseSize("", text)
	if err != nil || strings.Trim(text, "0123456789.") != "" || n >= 1<<20 {
		return ""
	}
	return fmt.Sprintf("has no unit, so it counts bytes (%s): write %[2]sM or %[2]sG for more, or %dB", Size(n), text, n)
}

// Size is a size for people: 10GiB.
func Size(bytes int64) string { return units.BytesSize(float64(bytes)) }

var exbibytes = regexp.MustCompile(`(?i)^(\d+(?:\.\d+)?) ?E(?:i?B)?$`)
