package chunkstore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"log/slog"
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

func readManifest(b []byte) (*manifest, error) {
	m := &manifest{listed: map[backend.ChunkID]listing{}, log: slog.New(slog.DiscardHandler)}
	return m, m.read(bytes.NewReader(b))
}

func FuzzManifest(f *testing.F) {
	header, one, free := manifestHeader(), encodeSlot(7, 1000), slot{}
	f.Add(slices.Concat(header[:], one[:], free[:], one[:5]))
	f.Add(slices.Concat(header[:], one[:], one[:]))
	f.Add(one[:])
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := readManifest(b)
		if err != nil {
			if !errors.Is(err, backend.ErrChecksum) && !errors.Is(err, backend.ErrNotSupported) {
				t.Errorf("error %v", err)
			}
			return
		}
		if int(m.slots) != len(b)/slotSize || len(m.listed)+len(m.free)+1 != int(m.slots) {
			t.Errorf("%d bytes have %d slots, %d listed and %d free", len(b), m.slots, len(m.listed), len(m.free))
		}
		for id, l := range m.listed {
			if slot(b[l.slot*slotSize:]) != encodeSlot(uint64(id), l.age) {
				t.Errorf("slot %d does not list %v", l.slot, id)
			}
		}
	})
}

func TestManifestOfANewerVersionIsRefused(t *testing.T) {
	newer := encodeSlot(binary.LittleEndian.Uint64([]byte(manifestMagic)), manifestVersion+1)
	if _, err := readManifest(newer[:]); !errors.Is(err, backend.ErrNotSupported) {
		t.Errorf("error %v", err)
	}
}
