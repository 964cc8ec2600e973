package chunkstore

import (
	"iter"

	"github.com/opencurve/curve-nbd/internal/blocksum"
	"github.com/opencurve/curve-nbd/internal/planted"
)

// The data of a request is read twice: the kernel copies it, and the store computes its checksums. A large request does
// not fit into the processor's second-level cache, so both passes are made piece by piece. The chunk stays locked for
// all pieces, so other requests see all of a write or none of it. That would not hold if a front end stored the pieces
// as they arrive.
const (
	pieceBytes  = 256 << 10
	pieceBlocks = pieceBytes / blockSize
)

func pieceSize() int64 { return planted.SimulatedSize(pieceBytes, 4*blockSize) }

// piecesOf cuts p, which is at off of a chunk, at the multiples of pieceBytes. It yields each piece with its offset.
func piecesOf(p []byte, off int64) iter.Seq2[int64, []byte] {
	return func(yield func(int64, []byte) bool) {
		for size := pieceSize(); len(p) > 0; {
			n := min(size-off%size, int64(len(p)))
			if !yield(off, p[:n]) {
				return
			}
			p, off = p[n:], off+n
		}
	}
}

// pieceEntries has room for the table entries of a piece.
type pieceEntries [pieceBlocks]uint32

// of returns the table entries of the whole blocks at the start of a piece.
func (e *pieceEntries) of(piece []byte, upper bool) []uint32 {
	entries := blocksum.Append(e[:0], piece)
	for i, sum := range entries {
		entries[i] = entryWith(sum, piece[i*blockSize:][:blockSize], upper)
	}
	return entries
}
