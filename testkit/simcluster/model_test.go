//go:build planted && !race

package simcluster

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume"
)

const sectorBytes = 512

// image is the model of a volume or a snapshot: every byte that it must show.
type image struct {
	data []byte
	// doubtful are changes that were interrupted. Each aligned sector of them is as before or as after, and must stay
	// as it is first read. No two of them share a sector.
	doubtful []change
}

// change is a request that changes data. Without Data it makes zeros.
type change struct {
	op          backend.OpKind
	flags       backend.Flags
	off, length int64
	data        []byte
}

func (ch change) String() string {
	return fmt.Sprintf("%v of %d+%d with flags %d", ch.op, ch.off, ch.length, ch.flags)
}

func (ch change) request() *volume.Request {
	return &volume.Request{Op: ch.op, Flags: ch.flags, Off: ch.off, Len: ch.length, Data: ch.data}
}

// sectors returns the range of the whole sectors that the change touches.
func (ch change) sectors() (off, end int64) {
	return ch.off / sectorBytes * sectorBytes, (ch.off + ch.length + sectorBytes - 1) / sectorBytes * sectorBytes
}

func (ch change) sharesSector(other change) bool {
	off, end := ch.sectors()
	otherOff, otherEnd := other.sectors()
	return off < otherEnd && otherOff < end
}

// applyTo changes data, which begins at the offset base.
func (ch change) applyTo(data []byte, base int64) {
	part := data[ch.off-base:][:ch.length]
	clear(part)
	copy(part, ch.data)
}

func (im *image) clone() *image { return &image{bytes.Clone(im.data), slices.Clone(im.doubtful)} }

// check compares the answer to a read, which must cover all doubtful changes, and settles these.
func (im *image) check(off int64, got []byte) error {
	for _, ch := range im.doubtful {
		from, end := ch.sectors()
		after := bytes.Clone(im.data[from:end])
		ch.applyTo(after, from)
		for at := from; at < end; at += sectorBytes {
			if sector := got[at-off:][:sectorBytes]; bytes.Equal(sector, after[at-from:][:sectorBytes]) {
				copy(im.data[at:], sector)
			} else if !bytes.Equal(sector, im.data[at:][:sectorBytes]) {
				return fmt.Errorf("the sector at %d is neither as before nor as after the interrupted %v", at, ch)
			}
		}
	}
	im.doubtful = nil
	want := im.data[off:][:len(got)]
	if bytes.Equal(got, want) {
		return nil
	}
	first, last := 0, len(got)-1
	for got[first] == want[first] {
		first++
	}
	for got[last] == want[last] {
		last--
	}
	return fmt.Errorf("a read of %d+%d differs from the model from byte %d to %d: it has %.8x, want %.8x",
		off, len(got), off+int64(first), off+int64(last), got[first:], want[first:])
}

// backup is a volume.Backup in memory.
type backup []byte

func (b backup) Read(_ context.Context, data []byte, off int64) error {
	copy(data, b[off:])
	return nil
}

func (b backup) Extents(_ context.Context, off, length int64, _ int) ([]backend.Extent, error) {
	return []backend.Extent{{Length: length, Hole: b.Empty(off, off+length)}}, nil
}

func (b backup) Empty(off, end int64) bool { return bytes.Count(b[off:end], []byte{0}) == int(end-off) }
func (backup) Close()                      {}

func TestModelTakesOnlyWholeSectorsOfAnInterruptedWrite(t *testing.T) {
	write := change{op: backend.OpWrite, off: 100, length: 1000, data: bytes.Repeat([]byte{1}, 1000)}
	for _, c := range []struct {
		name     string
		from, to int
		good     bool
	}{
		{"nothing", 0, 0, true}, {"all", 100, 1100, true}, {"one sector", 512, 1024, true},
		{"half a sector", 512, 768, false}, {"more than was written", 100, 1101, false}, {"another sector", 1536, 2048, false},
	} {
		im, got := &image{data: make([]byte, 2048), doubtful: []change{write}}, make([]byte, 2048)
		copy(got[c.from:c.to], bytes.Repeat([]byte{1}, 2048))
		if err := im.check(0, got); (err == nil) != c.good {
			t.Errorf("%s has changed: %v", c.name, err)
		}
		if c.good && c.to > 0 && im.check(0, make([]byte, 2048)) == nil {
			t.Errorf("%s has changed, and may then go back", c.name)
		}
	}
}
