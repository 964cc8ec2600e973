package gateway

import (
	"bytes"
	"errors"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume"
)

// A disk that is made of a volume is whole blocks long, whatever the volume's size. What
// it keeps in its last one is the volume's from then on: a backup partition table is there.
func TestDiskOfAnOddVolumeWritesItsLastBlock(t *testing.T) {
	const odd, last = 1_000_001, 1_000_001 / 512 * 512
	g := newGateway(t, Options{})
	if _, err := g.CreateVolume(ctx, backend.VolumeSpec{Name: "odd", Size: odd}); err != nil {
		t.Fatal(err)
	}
	h := mustOpen(t, g, "odd")
	defer h.Release()
	do := func(op backend.OpKind, off int64, data []byte) error {
		r := volume.Request{Op: op, Off: off, Len: int64(len(data)), Data: data}
		if !h.Try(&r) {
			done := make(waiter, 1)
			r.Done = done
			h.Submit(&r)
			<-done
		}
		return r.Err
	}
	got := bytes.Repeat([]byte{1}, 512)
	if err := do(backend.OpRead, last, got); err != nil || !bytes.Equal(got, make([]byte, 512)) {
		t.Errorf("the tail does not read as zeros: %v", err)
	}
	if size := h.Info().Size; size != odd {
		t.Errorf("reading made it %d bytes long", size)
	}
	want := bytes.Repeat([]byte{7}, 512)
	must(t, do(backend.OpWrite, last, want))
	if err := do(backend.OpRead, last, got); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the last block does not keep what is written: %v", err)
	}
	if v, err := g.Volume(ctx, "odd"); err != nil || v.Size != last+512 || h.Info().Size != v.Size {
		t.Errorf("volume %+v, %v, export of %d bytes, want %d", v, err, h.Info().Size, last+512)
	}
	if err := do(backend.OpWrite, (odd+4095)/4096*4096, want); !errors.Is(err, volume.ErrOutOfRange) {
		t.Errorf("write behind the last block: %v", err)
	}
}
