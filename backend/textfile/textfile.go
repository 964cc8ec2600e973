// Package textfile reads the files that people write, however their editor has saved them.
//
// A text may be UTF-8, UTF-16 or, with a byte order mark, UTF-32. Its lines may end with LF, CRLF or CR.
// Errors never repeat the content, which may be a secret.
package textfile

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/encoding/unicode/utf32"

	"github.com/opencurve/curve-nbd/backend"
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
// It returns backend.ErrInvalid for more than limit bytes, and for what is recognisably no plain text.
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
		return "", invalid(name + " has zero bytes, so it is binary or mixes UTF-8 with UTF-16: give a text file, with a certificate in PEM and a key in hex")
	default:
		return text, nil
	}
}

// Decode converts as ReadFrom does, and refuses nothing.
func Decode(data []byte) string {
	if e := encodingOf(data); e != nil {
		if decoded, err := e.NewDecoder().Bytes(data); err == nil {
			data = decoded
		}
	}
	text := strings.NewReplacer("\r\r\n", "\n", "\r\n", "\n", "\r", "\n").Replace(string(data))
	// Files that were concatenated have a mark at the start of each part.
	return strings.TrimLeft(strings.ReplaceAll(text, "\n\ufeff", "\n"), "\ufeff")
}

// encodingOf returns nil for UTF-8. UTF-16 without a mark shows by the zero bytes of two ASCII characters.
func encodingOf(data []byte) encoding.Encoding {
	begins := func(mark string) bool { return bytes.HasPrefix(data, []byte(mark)) }
	zeroAt := func(i int) bool {
		return len(data) >= 4 && len(data)%2 == 0 && data[i] == 0 && data[i+2] == 0 && data[1-i] != 0 && data[3-i] != 0
	}
	switch {
	case begins("\xff\xfe\x00\x00"), begins("\x00\x00\xfe\xff"):
		return utf32.UTF32(utf32.LittleEndian, utf32.UseBOM)
	case begins("\xff\xfe"), zeroAt(1):
		return unicode.UTF16(unicode.LittleEndian, unicode.UseBOM)
	case begins("\xfe\xff"), zeroAt(0):
		return unicode.UTF16(unicode.BigEndian, unicode.UseBOM)
	}
	return nil
}

type invalid string

func (e invalid) Error() string { return string(e) }
func (invalid) Unwrap() error   { return backend.ErrInvalid }
