package state

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// Encoder is an encoded state in memory. It grows piece by piece, so that a large state is never
// copied to a larger buffer.
type Encoder struct {
	full [][]byte
	last []byte
	size int64 // of full
}

const (
	minPiece = 4 << 10
	maxPiece = 1 << 20
)

func (p *Encoder) Len() int64 { return p.size + int64(len(p.last)) }

// room makes sure that n more bytes fit into the last piece.
func (p *Encoder) room(n int) {
	if cap(p.last)-len(p.last) >= n {
		return
	}
	if len(p.last) > 0 {
		p.full = append(p.full, p.last)
		p.size += int64(len(p.last))
	}
	p.last = make([]byte, 0, max(minPiece, n, int(min(p.size, maxPiece))))
}

func (p *Encoder) Uvarint(v uint64) {
	p.room(binary.MaxVarintLen64)
	p.last = binary.AppendUvarint(p.last, v)
}

func (p *Encoder) uint64(v uint64) {
	p.room(8)
	p.last = le.AppendUint64(p.last, v)
}

func (p *Encoder) byte(v byte) {
	p.room(1)
	p.last = append(p.last, v)
}

// Write implements io.Writer. It never fails.
func (p *Encoder) Write(b []byte) (int, error) {
	p.room(len(b))
	p.last = append(p.last, b...)
	return len(b), nil
}

// WriteTo implements io.WriterTo. It may be called again.
func (p *Encoder) WriteTo(w io.Writer) (n int64, err error) {
	for i := 0; i <= len(p.full) && err == nil; i++ {
		piece := p.last
		if i < len(p.full) {
			piece = p.full[i]
		}
		var m int
		m, err = w.Write(piece)
		n += int64(m)
	}
	return n, err
}

// Bytes returns a copy in one piece.
func (p *Encoder) Bytes() []byte { return slices.Concat(append(slices.Clip(p.full), p.last)...) }

// decoder reads numbers one after the other. At the first that is missing or invalid it sets Err; that one and all
// later ones are 0.
type decoder struct {
	from *bufio.Reader
	Err  error
}

// NewDecoder returns a decoder that reads ahead in from.
func NewDecoder(from io.Reader) *decoder { return &decoder{from: bufio.NewReaderSize(from, 64<<10)} }

func (d *decoder) fail(format string, args ...any) {
	if d.Err == nil {
		d.Err = fmt.Errorf("%w: raft snapshot: %s", backend.ErrInvalid, fmt.Sprintf(format, args...))
	}
}

func (d *decoder) byte(what string) byte {
	if d.Err != nil {
		return 0
	}
	b, err := d.from.ReadByte()
	if err == io.EOF {
		d.fail("%s is missing", what)
	} else {
		d.Err = err
	}
	return b
}

func (d *decoder) Uvarint(what string) (v uint64) {
	for shift := 0; ; shift += 7 {
		b := d.byte(what)
		// Refuse all but the shortest encoding, whose last byte is not 0.
		if shift > 0 && b == 0 || shift == 63 && b > 1 {
			d.fail("%s is malformed", what)
		}
		if d.Err != nil {
			return 0
		}
		v |= uint64(b&0x7f) << shift
		if b < 0x80 {
			return v
		}
	}
}

func (d *decoder) uint64(what string) (v uint64) {
	for shift := 0; shift < 64; shift += 8 {
		v |= uint64(d.byte(what)) << shift
	}
	return v
}

// Count reads the number of items that follow, and fails if it exceeds most.
func (d *decoder) Count(what string, most int) int {
	v := d.Uvarint("number of " + what)
	if v > uint64(most) {
		d.fail("%d %s, at most %d", v, what, most)
		return 0
	}
	return int(v)
}
