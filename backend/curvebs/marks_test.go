package curvebs

import (
	"bytes"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

func FuzzMarks(f *testing.F) {
	f.Add(marks{markLower, markMissing, markSame}.encode())
	f.Fuzz(func(t *testing.T, data []byte) {
		if got := decodeMarks(marks(data).encode()); !bytes.Equal(got, data) || got == nil {
			t.Errorf("%x has become %x", data, got)
		}
		if len(decodeMarks(data)) > maxChunks {
			t.Error("there are more marks than chunks")
		}
	})
}

func FuzzNotes(f *testing.F) {
	f.Add([]byte(`{"format":1,"volume":7,"path":"/a/v","pin":{"sn":2,"state":"ready"},"snapshots":[{"sn":2,"name":"s"}]}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		if n, err := decodeNotes(backend.Record{Key: notesKey(7), Data: data}); err == nil && (n.ID != 7 || n.Format != notesFormat) {
			t.Errorf("%q is taken for %+v", data, n)
		}
	})
}
