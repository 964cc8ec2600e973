package volume

import (
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

// wholeBlocks refuses to write a part of a block.
type wholeBlocks struct{ backend.Chunks }

func (wholeBlocks) Lacks() backend.Lacks { return backend.Lacks{WholeBlocks: true} }

func (w wholeBlocks) Submit(op *backend.Op) {
	if op.Kind == backend.OpWrite && (op.Off|op.Len)%plain.BlockSize != 0 {
		op.Err = backend.ErrInvalid
		op.Done.OpDone(op)
		return
	}
	w.Chunks.Submit(op)
}

func TestThrottledWriteIsMadeOfWholeBlocks(t *testing.T) {
	f := open(t, plain, false, backend.QoS{IOPS: 1000}, Options{})
	must(t, f.Close(ctx))
	var err error
	if f.Volume, err = Open(ctx, f.meta, wholeBlocks{f.chunks}, "v", Options{Owner: "test"}); err != nil {
		t.Fatal(err)
	}
	for _, word := range []string{"new", "old"} { // the first one allocates the segment
		if _, err := f.do(backend.OpWrite, 5, 3, []byte(word)); err != nil {
			t.Fatalf("write %q: %v", word, err)
		}
		if got := f.read(t, 5, 3); string(got) != word {
			t.Errorf("read %q, want %q", got, word)
		}
	}
}
