package state

import (
	"bytes"
	"io"
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

func TestFillFollowsTheChunkFiles(t *testing.T) {
	st := NewMachine(1, false).At(0, 0)
	for id := range backend.ChunkID(4) {
		st.Chunks.create(id, ChunkInfo{Volume: 7, size: 16 << 20})
	}
	st.Chunks.remove(0)
	st.Chunks.remove(1)
	st.Chunks.create(1, ChunkInfo{Volume: 7, size: 32 << 20})
	st.Chunks.publish([]backend.ChunkID{0, 0, 1, 2, 3})
	decoded, err := Decode(bytes.NewReader(st.bytes()))
	if err != nil {
		t.Fatal(err)
	}
	loaded := NewMachine(1, false)
	loaded.Load(decoded)
	if a, b := st.Chunks.Fill(4096), loaded.Chunks.Fill(4096); a != 0.5 || b != 0.5 {
		t.Errorf("64 MiB of files fill %v of the room for 128, and %v after a raft snapshot", a, b)
	}
}

// A full copyset of the default size, with scattered writes to every chunk after each of 30 snapshots.
func TestStateOfManyLayersFitsIntoARaftSnapshot(t *testing.T) {
	tier.SkipQuick(t) // it needs 1 GiB of memory
	const size = 64 << 20
	st, scattered := NewMachine(1, false).At(0, 0), slices.Repeat(BlockMap{1}, MapWords(size))
	for id := range backend.ChunkID(256 << 30 / size) {
		for version := range uint32(31) {
			st.Chunks.create(LayerID(id, version), ChunkInfo{Volume: 7, size: size})
			if version > 0 {
				st.Layers.stacks[id] = append(st.Layers.stacks[id], Layer{Version: version, Blocks: scattered})
			}
		}
	}
	encoded, err := st.Encode()
	if err != nil || encoded.Len() <= maxTableBytes {
		t.Fatalf("want a state that release 2 refuses: %v", err)
	}
	from, to := io.Pipe()
	defer from.Close()
	go func() {
		_, err := encoded.WriteTo(to)
		to.CloseWithError(err)
	}()
	decoded, err := Decode(from)
	if err != nil {
		t.Fatal(err)
	}
	if now := decoded.Chunks.Fill(MaxMapBytes); now > 0.1 {
		t.Errorf("it fills %v of the limit", now)
	}
}
