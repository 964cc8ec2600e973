package repository

import (
	"bytes"
	"context"
	"encoding/binary"
	"maps"
	"slices"
)

// An index has an entry for each frame with data, in ascending order. Numbers are big-endian.
//
//	0       2      4        8        12                            28
//	| frame | pack | offset | length | first half of the SHA-256   |
//
// pack counts the names in region.Uses, sorted. The last frame of a volume is filled up with zeros.
const entrySize = 28

type frameSum [16]byte

type entry struct {
	packRange
	sum frameSum
}

// index has the entries of a region by frame.
type index map[int]entry

func (x index) frames() []int { return slices.Sorted(maps.Keys(x)) }

// encode returns the encoded index and its region. The caller must set region.Index.
func (x index) encode() (data []byte, g region) {
	g = region{Frames: int64(len(x)), Uses: map[string]int64{}}
	for _, e := range x {
		g.Uses[e.Pack] += e.Length
	}
	packs := slices.Sorted(maps.Keys(g.Uses))
	for _, frame := range x.frames() {
		e := x[frame]
		number, _ := slices.BinarySearch(packs, e.Pack)
		data = binary.BigEndian.AppendUint16(data, uint16(frame))
		data = binary.BigEndian.AppendUint16(data, uint16(number))
		data = binary.BigEndian.AppendUint32(data, uint32(e.Offset))
		data = binary.BigEndian.AppendUint32(data, uint32(e.Length))
		data = append(data, e.sum[:]...)
	}
	g.Sum = sumOf(data)
	return data, g
}

// decodeIndex returns nil unless data is an index for region n.
func decodeIndex(data []byte, m *Manifest, n int64) index {
	g := m.Regions[n]
	if int64(len(data)) != g.Frames*entrySize {
		return nil
	}
	x, packs, last := index{}, slices.Sorted(maps.Keys(g.Uses)), -1
	for b := range slices.Chunk(data, entrySize) {
		frame, number := int(binary.BigEndian.Uint16(b)), int(binary.BigEndian.Uint16(b[2:]))
		if frame <= last || frame >= regionFrames || number >= len(packs) {
			return nil
		}
		at := packRange{packs[number], int64(binary.BigEndian.Uint32(b[4:])), int64(binary.BigEndian.Uint32(b[8:]))}
		if !m.has(at) {
			return nil
		}
		x[frame], last = entry{at, frameSum(b[12:])}, frame
	}
	return x
}

func (r *Repository) readIndex(ctx context.Context, m *Manifest, n int64) (index, error) {
	return twice(func() (index, error) { return r.getIndex(ctx, m, n) })
}

func (r *Repository) getIndex(ctx context.Context, m *Manifest, n int64) (index, error) {
	g, ok := m.Regions[n]
	if !ok {
		return index{}, nil
	}
	object := packObject(m.Series, g.Index.Pack)
	data, err := r.store.Get(ctx, object, g.Index.Offset, g.Index.Length)
	if err == nil {
		data, err = r.sealer(object).open(data, regionFrames*entrySize)
	}
	if err != nil {
		return nil, err
	}
	x := decodeIndex(data, m, n)
	if x == nil || !bytes.Equal(sumOf(data), g.Sum) {
		return nil, damaged(object)
	}
	return x, nil
}

// Range is bytes of a volume.
type Range struct {
	Offset int64 `json:"offset"`
	Length int64 `json:"length"`
}

// rangeOf returns what count frames of region n cover. It is empty beyond the end of the volume.
func (m *Manifest) rangeOf(n int64, frame, count int) Range {
	off := n*regionSize + int64(frame)*frameSize
	return Range{off, max(0, min(int64(count)*frameSize, m.Snapshot.Size-off))}
}
