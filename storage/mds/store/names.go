package store

import (
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/opencurve/curve-nbd/backend"
)

// maxNameSize bounds a volume's name, directories included, in bytes.
const maxNameSize = 255

// CleanName removes one leading '/', and returns ErrInvalid if the name breaks the rules of backend.Meta.
func CleanName(name string) (string, error) {
	clean := strings.TrimPrefix(name, "/")
	if clean == "" {
		return "", fmt.Errorf("%w: volume name %q is empty: give at least one letter or digit", backend.ErrInvalid, name)
	}
	if err := checkPath(clean); err != nil {
		return "", fmt.Errorf("%w: volume name %s", backend.ErrInvalid, err)
	}
	return clean, nil
}

// CleanDir is CleanName for a directory. It also removes one trailing '/'; "" is the root.
func CleanDir(dir string) (string, error) {
	clean := strings.TrimPrefix(dir, "/")
	if clean == "" {
		return "", nil
	}
	clean = strings.TrimSuffix(clean, "/")
	if err := checkPath(clean); err != nil {
		return "", fmt.Errorf("%w: directory %s", backend.ErrInvalid, err)
	}
	return clean, nil
}

func checkPath(path string) error {
	// The length first, so that no message repeats a name without bound.
	if len(path) > maxNameSize {
		return fmt.Errorf("of %d bytes is too long: at most %d", len(path), maxNameSize)
	}
	for i := 0; i < len(path); i++ {
		if !nameByte(path[i]) {
			_, size := utf8.DecodeRuneInString(path[i:])
			return fmt.Errorf("%q: the character %q at position %d is not allowed: use the letters a-z and A-Z, digits, '_', '-', '.', and '/' between directories", path, path[i:i+size], i)
		}
	}
	for i, element := range strings.Split(path, "/") {
		switch element {
		case "":
			return fmt.Errorf("%q: element %d is empty: use single '/' between elements and none at the end", path, i+1)
		case ".", "..":
			return fmt.Errorf("%q: element %d is %q: names are not relative, spell the whole path", path, i+1, element)
		}
	}
	return nil
}

func nameByte(c byte) bool {
	switch {
	case 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z', '0' <= c && c <= '9':
		return true
	}
	return c == '_' || c == '-' || c == '.' || c == '/'
}
