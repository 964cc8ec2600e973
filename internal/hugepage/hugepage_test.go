package hugepage

import (
	"bytes"
	"testing"
	"unsafe"
)

func TestBuffersAreBoundedAlignedAndApart(t *testing.T) {
	if Get(bufferBytes+1) != nil {
		t.Error("a buffer is larger than BufferBytes")
	}
	var lent []*[]byte
	for b := Get(bufferBytes); b != nil; b = Get(bufferBytes) {
		lent = append(lent, b)
		copy(*b, bytes.Repeat([]byte{byte(len(lent))}, bufferBytes))
	}
	if len(lent) != maxBytes/bufferBytes {
		t.Fatalf("%d buffers were lent", len(lent))
	}
	for i, b := range lent {
		if bytes.Count(*b, []byte{byte(i + 1)}) != bufferBytes || uintptr(unsafe.Pointer(&(*b)[0]))%4096 != 0 {
			t.Errorf("buffer %d was changed through another one, or is not aligned", i)
		}
		Free(b)
	}
	b := Get(1)
	if b != lent[len(lent)-1] || (*b)[0] != 0 {
		t.Error("the last buffer is not lent first, or has kept its memory")
	}
	Put(b)
}
