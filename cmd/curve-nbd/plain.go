package main

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/jedib0t/go-pretty/v6/table"
)

// A name on CurveBS may have any character, and somebody else may have chosen it. What is not text is written
// as \xNN, so that it can neither steer a terminal nor add a line to a table.

// escape writes \xNN for the bytes of the characters that special selects, and for bytes that are not UTF-8.
func escape(text string, special func(rune) bool) string {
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

// unescape undoes an escape that has selected backslashes too.
func unescape(text string) string {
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

// plainName is a name for a terminal.
func plainName(name string) string {
	return escape(name, func(r rune) bool { return !unicode.IsGraphic(r) })
}

// plainLines is plainName for a text that may have lines.
func plainLines(text string) string {
	return escape(text, func(r rune) bool { return !unicode.IsGraphic(r) && r != '\n' && r != '\t' })
}

// plainTable applies plainLines to every cell.
type plainTable struct{ table.Writer }

func (t plainTable) AppendRow(row table.Row, config ...table.RowConfig) {
	for i, cell := range row {
		if text := fmt.Sprint(cell); plainLines(text) != text {
			row[i] = plainLines(text)
		}
	}
	t.Writer.AppendRow(row, config...)
}
