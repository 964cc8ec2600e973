package media

import (
	"bytes"
	"encoding/json"
	"fmt"
)

// isOfRelease3 recognizes the LUKS2 metadata that the driver of version 0.3.0 has written. They have no subsystem, but
// an unusual cost of key derivation.
func isOfRelease3(area []byte) bool {
	var metadata struct {
		Segments map[string]struct{ Offset string }
		Keyslots map[string]struct{ KDF struct{ Time, Memory int } }
	}
	text, _, _ := bytes.Cut(area, []byte{0})
	if json.Unmarshal(text, &metadata) != nil || metadata.Segments["0"].Offset != fmt.Sprint(HeaderSize) {
		return false
	}
	for _, slot := range metadata.Keyslots {
		if slot.KDF.Time == keyIterations && slot.KDF.Memory == keyMemoryKiB {
			return true
		}
	}
	return false
}
