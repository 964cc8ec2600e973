package volume

import (
	"iter"

	"github.com/opencurve/curve-nbd/backend"
)

// rangesOf yields the start and end of each hole or, if holes is false, of each other extent. The first extent begins
// at off.
func rangesOf(extents []backend.Extent, off int64, holes bool) iter.Seq2[int64, int64] {
	return func(yield func(off, end int64) bool) {
		at := off
		for _, e := range extents {
			if e.Hole == holes && !yield(at, at+e.Length) {
				return
			}
			at += e.Length
		}
	}
}

func lengthOf(extents []backend.Extent) (n int64) {
	for _, e := range extents {
		n += e.Length
	}
	return n
}

// extentsWithin returns the part [off, end) of a list of extents that begins at offset 0.
func extentsWithin(extents []backend.Extent, off, end int64) (part []backend.Extent) {
	at := int64(0)
	for _, e := range extents {
		part = backend.AppendExtent(part, min(end, at+e.Length)-max(off, at), e.Hole)
		at += e.Length
	}
	return part
}

// combine merges two lists that cover the same range. A part of the result is data if the function data returns true
// for it; inA and inB say whether each list has data there. combine overwrites both lists.
func combine(a, b []backend.Extent, data func(inA, inB bool) bool) (both []backend.Extent) {
	overlay(a, b, func(n int64, inA, inB bool) { both = backend.AppendExtent(both, n, !data(inA, inB)) })
	return both
}

// overlay walks two lists that cover the same range. It calls each for every part, with whether a and b have data
// there. It overwrites both lists.
func overlay(a, b []backend.Extent, each func(length int64, inA, inB bool)) {
	for len(a) > 0 && len(b) > 0 {
		n := min(a[0].Length, b[0].Length)
		each(n, !a[0].Hole, !b[0].Hole)
		a[0].Length -= n
		if a[0].Length == 0 {
			a = a[1:]
		}
		b[0].Length -= n
		if b[0].Length == 0 {
			b = b[1:]
		}
	}
}

func union(a, b []backend.Extent) []backend.Extent {
	return combine(a, b, func(inA, inB bool) bool { return inA || inB })
}
