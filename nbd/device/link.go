package device

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"unicode"
)

// maxLinkName leaves room for the rest of an identifier within kernel.MaxBackend.
const maxLinkName = 400

// LinkName returns the name that udev gives to the device of a volume, below /dev/curve. Names on CurveBS may
// have any character. Those that udev would change or interpret become \xNN, as in /dev/disk/by-label.
func LinkName(volume string) string {
	var name strings.Builder
	for _, r := range volume {
		if unicode.IsLetter(r) || unicode.IsDigit(r) || strings.ContainsRune("/_-.@+:=#", r) {
			name.WriteRune(r)
			continue
		}
		for _, b := range []byte(string(r)) {
			fmt.Fprintf(&name, `\x%02x`, b)
		}
	}
	if name.Len() > maxLinkName {
		return fmt.Sprintf("long-name-%.8x", sha256.Sum256([]byte(volume)))
	}
	return name.String()
}
