package disk

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
)

func TestReadOnlyFileCannotBeWritten(t *testing.T) {
	path, content := filepath.Join(t.TempDir(), "file"), bytes.Repeat([]byte{1}, 4096)
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
	f, err := ReadOnlyOS().Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	zeros := AlignedBuffer(4096)[:4096]
	_, buffered := f.WriteAt(zeros, 0)
	_, direct := f.WriteDirect(zeros, 0)
	for i, err := range []error{buffered, direct, f.WriteThrough(zeros, 0), f.WriteThroughAsync(zeros, 0), f.WriteUncached(zeros, 0), f.PunchHole(0, 4096)} {
		if err == nil {
			t.Errorf("change %d has succeeded", i)
		}
	}
	if now, err := os.ReadFile(path); err != nil || !bytes.Equal(now, content) {
		t.Errorf("the file has changed (%v)", err)
	}
}
