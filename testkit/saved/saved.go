// Package saved writes a text as editors, Windows and spreadsheets save it, for tests of the readers of files.
package saved

import (
	"strings"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
)

// Forms returns forms of a text that all mean the same, by name. The text ends with a newline.
func Forms(text string) map[string]string {
	crlf := strings.ReplaceAll(text, "\n", "\r\n")
	as := func(e encoding.Encoding) string {
		encoded, _ := e.NewEncoder().String(crlf) // these encodings have every character
		return encoded
	}
	return map[string]string{
		"clean":               text,
		"no final newline":    strings.TrimSuffix(text, "\n"),
		"final empty lines":   text + "\n\n",
		"CRLF":                crlf,
		"CR":                  strings.ReplaceAll(text, "\n", "\r"),
		"Notepad's UTF-8":     "\ufeff" + crlf,
		"PowerShell's UTF-16": as(unicode.UTF16(unicode.LittleEndian, unicode.UseBOM)),
		"big-endian UTF-16":   as(unicode.UTF16(unicode.BigEndian, unicode.UseBOM)),
	}
}
