package store

import (
	"bytes"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

func FuzzCopy(f *testing.F) {
	f.Add(Copy{1, backend.Segment{Index: 2, Chunks: []backend.ChunkRef{{ID: 3, Copyset: 4, Size: 1 << 20}}}, 5, 6, 7}.encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if c, err := decodeCopy(b); err == nil && (len(c.Chunks) == 0 || !bytes.Equal(c.encode(), b)) {
			t.Errorf("%x is read as %+v", b, c)
		}
	})
}
