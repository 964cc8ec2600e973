package media

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// The disk is as a CurveBS that does not clear chunks leaves it when the mark has been written.
func TestFormatLeavesNoOldDataAroundItsMark(t *testing.T) {
	const size, chunk = 128 << 20, 16 << 20
	d, found := Disk{Path: filepath.Join(t.TempDir(), "disk")}, content{markAt: size - markBeforeEnd, marked: true}
	d.IsBlank = func(from, to int64) (bool, error) {
		data, err := d.read(from, int(to-from))
		return bytes.Count(data, []byte{0}) == len(data), err
	}
	mark := append([]byte(markText), make([]byte, markBlock-len(markText))...)
	err := errors.Join(os.WriteFile(d.Path, nil, 0o600), d.write(size-chunk, bytes.Repeat([]byte{0xAA}, chunk)), d.write(found.markAt, mark),
		d.format(found, "", "grep", "-qa", "first format"))
	if blank, _ := d.IsBlank(size-chunk, size); err != nil || !blank {
		t.Errorf("blank: %v, %v", blank, err)
	}
}
