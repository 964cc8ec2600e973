package plain

import "strings"

var mountEscapes = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)

// UnescapeMountField decodes a field of fstab, or of mountinfo or swaps in /proc.
func UnescapeMountField(field string) string { return mountEscapes.Replace(field) }

// Valid replaces each run of bytes that is not UTF-8 with "?", so the result is never longer than the text. Protocol buffers
// and Prometheus refuse such bytes, which messages of the operating system and names from clients may contain.
func Valid(text string) string { return strings.ToValidUTF8(text, "?") }

// ValidPrefix is Valid for the first limit bytes of a text.
func ValidPrefix(text string, limit int) string { return Valid(text[:min(len(text), limit)]) }
