package volume

import (
	"context"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/xts"
)

// An encrypted volume stores each sector encrypted under its number in the volume. A stored sector of zeros reads as
// zeros, so holes and trims need no special care. Requests have plaintext, and backend operations ciphertext: a piece is
// converted just before and after its operation. blockWriter sees to it that changes cover whole sectors.

const (
	sectorSize = xts.SectorSize
	// decryptAside is the length from which a read is decrypted on a goroutine of its own. The one that completes an
	// operation usually reads a connection that many volumes share.
	decryptAside = 256 << 10
)

// Scratch is the buffer for the ciphertext of one operation.
type Scratch interface {
	// Bytes returns at least as many bytes as were asked for.
	Bytes() []byte
	Free()
}

// ScratchSource returns a Scratch of n bytes without waiting. near says that it is for a read of which this machine has a
// replica, so that memory of the backend.Lender is best. It may return nil. The volume then reads in place, or uses the heap.
type ScratchSource func(n int64, near bool) Scratch

// volumeCipher converts the pieces of an encrypted volume. It is nil for a plain one.
type volumeCipher struct {
	xts     *xts.Cipher
	scratch ScratchSource
}

// openCipher asks the MDS for the key of a volume, if that is encrypted.
func openCipher(ctx context.Context, keys backend.Encryption, info backend.VolumeInfo, scratch ScratchSource) (*volumeCipher, error) {
	if !info.Encrypted() {
		return nil, nil
	}
	if keys == nil {
		return nil, fmt.Errorf("%w: %q is encrypted, and this backend has no keys", backend.ErrNotSupported, info.Name)
	}
	key, err := keys.VolumeKey(ctx, info.ID)
	if err != nil {
		return nil, err
	}
	if scratch == nil {
		scratch = func(int64, bool) Scratch { return nil }
	}
	return &volumeCipher{xts.New(key), scratch}, nil
}

// prepare turns the operation of a new piece into one on ciphertext. It never encrypts in place, because the request may be
// submitted again. A read is widened to whole sectors.
func (c *volumeCipher) prepare(p *piece, near bool) {
	op := &p.op
	if c == nil || len(op.Data) == 0 || p.plain != nil {
		return
	}
	p.plain = op.Data
	head := p.off % sectorSize
	op.Off, op.Len = op.Off-head, (head+op.Len+sectorSize-1)&^(sectorSize-1)
	needsBuffer := op.Kind == backend.OpWrite || op.Len != int64(len(p.plain))
	if needsBuffer || near {
		p.scratch = c.scratch(op.Len, !needsBuffer)
	}
	if p.scratch != nil {
		op.Data = p.scratch.Bytes()[:op.Len]
	} else if needsBuffer {
		op.Data = make([]byte, op.Len)
	}
	if op.Kind == backend.OpWrite {
		c.xts.Encrypt(op.Data, p.plain, uint64(p.off/sectorSize))
	}
}

// finish undoes prepare. If the piece has read something, it puts the plaintext into the request's buffer.
func (c *volumeCipher) finish(p *piece, done bool) {
	if p.plain == nil {
		return
	}
	op, sector := &p.op, uint64(p.off/sectorSize)
	switch {
	case !done || op.Kind != backend.OpRead || op.Err != nil:
	case len(op.Data) == len(p.plain):
		c.decrypt(p.plain, op.Data, sector)
	default:
		c.decrypt(op.Data, op.Data, sector)
		copy(p.plain, op.Data[p.off%sectorSize:])
	}
	if p.scratch != nil {
		p.scratch.Free()
	}
	op.Data, op.Len, p.plain, p.scratch = nil, int64(len(p.plain)), nil, nil
}

// decrypt decrypts the runs of sectors that are not all zeros.
func (c *volumeCipher) decrypt(dst, src []byte, sector uint64) {
	isHole := func(off int) bool { return *(*[sectorSize]byte)(src[off:]) == [sectorSize]byte{} }
	const maxRun = 16 << 10 // so that a run is still in the cache when it is decrypted
	for off, end := 0, 0; off < len(src); off = end {
		hole := isHole(off)
		for end = off + sectorSize; end < min(len(src), off+maxRun) && isHole(end) == hole; {
			end += sectorSize
		}
		if hole {
			clear(dst[off:end])
		} else {
			c.xts.Decrypt(dst[off:end], src[off:end], sector+uint64(off/sectorSize))
		}
	}
}
