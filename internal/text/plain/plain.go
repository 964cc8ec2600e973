// Package plain converts names, sizes, durations, paths and addresses to and from text for people.
//
// A name on CurveBS may have any character, and somebody else may have chosen it. What is not text is written as \xNN,
// so that it can neither steer a terminal nor add a line to a table.
//
// The package also has ErrUsage, the error for wrong input.
package plain

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Escape writes \xNN for the bytes of the characters that special selects, and for bytes that are not UTF-8.
func Escape(text string, special func(rune) bool) string {
	var b strings.Builder
	for len(text) > 0 {
		r, size := utf8.DecodeRuneInString(text)
		if special(r) || r == utf8.RuneError && size == 1 {
			for i := range size {
				fmt.Fprintf(&b, `\x%02x`, text[i])
			}
		} else {
			b.WriteString(text[:size])
		}
		text = text[size:]
	}
	return b.String()
}

// Unescape undoes an escape that has selected backslashes too.
func Unescape(text string) string {
	var b strings.Builder
	for len(text) > 0 {
		if len(text) >= 4 && strings.HasPrefix(text, `\x`) {
			if n, err := strconv.ParseUint(text[2:4], 16, 8); err == nil {
				b.WriteByte(byte(n))
				text = text[4:]
				continue
			}
		}
		b.WriteByte(text[0])
		text = text[1:]
	}
	return b.String()
}

// Name is a name for a terminal.
func Name(name string) string {
	return Escape(name, func(r rune) bool { return !unicode.IsGraphic(r) })
}

// Lines is Name for a text that may have lines.
func Lines(text string) string {
	return Escape(text, func(r rune) bool { return !unicode.IsGraphic(r) && r != '\n' && r != '\t' })
}

// ShellWord returns text as one word of a command line for a POSIX shell, in quotes if it needs them.
func ShellWord(text string) string {
	special := func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("_-./:,+@", r)
	}
	if text != "" && !strings.ContainsFunc(text, special) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}
