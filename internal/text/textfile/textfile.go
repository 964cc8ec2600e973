// Package textfile reads the files that people write, however their editor has saved them.
//
// A text may be UTF-8, or UTF-16 with a byte order mark. Its lines may end with LF, CRLF or CR.
// Errors never repeat the content, which may be a secret.
package textfile

import (
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Read is ReadFrom for a file. Its errors name the path.
func Read(path string, limit int) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()
	return ReadFrom(file, path, limit)
}

// ReadFrom returns a text as UTF-8 with LF, and without a byte order mark. Bytes of other encodings stay as they are.
// It returns fs.ErrInvalid for more than limit bytes, and for what is recognisably no plain text.
func ReadFrom(r io.Reader, name string, limit int) (string, error) {
	data, err := io.ReadAll(io.LimitReader(r, int64(limit)+1))
	if err != nil {
		return "", err
	}
	if len(data) > limit {
		return "", invalid(fmt.Sprintf("%s is larger than %d bytes: is it the right file?", name, limit))
	}
	switch text := Decode(data); {
	case strings.HasPrefix(text, `{\rtf`):
		return "", invalid(name + " is rich text (RTF): save it as plain text")
	case strings.HasPrefix(text, "PK\x03\x04"):
		return "", invalid(name + " is an office document or a zip archive: save it as plain text")
	case strings.Contains(text, "\x00"):
		return "", invalid(name + " contains NUL bytes, so it is binary, UTF-32, or UTF-16 without a byte order mark: save it as UTF-8 text")
	default:
		return text, nil
	}
}

// Decode converts as ReadFrom does, and refuses nothing.
func Decode(data []byte) string {
	data, _, _ = transform.Bytes(unicode.BOMOverride(transform.Nop), data) // it replaces what it cannot decode
	text := strings.NewReplacer("\r\r\n", "\n", "\r\n", "\n", "\r", "\n").Replace(string(data))
	// Files that were concatenated have a mark at the start of each part.
	return strings.TrimLeft(strings.ReplaceAll(text, "\n\ufeff", "\n"), "\ufeff")
}

type invalid string

func (e invalid) Error() string { return string(e) }
func (invalid) Unwrap() error   { return fs.ErrInvalid }
