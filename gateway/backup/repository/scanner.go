package repository

import (
	"context"
	"slices"

	"golang.org/x/sync/errgroup"
)

// scansAtOnce hides round trips: on a cluster, each chunk costs one.
const scansAtOnce = 64

// frameSet has frames of one region.
type frameSet map[int]bool

// scanner finds the frames that are not in holes, in ascending regions.
type scanner struct {
	extents Extents
	size    int64
	// ahead has the regions from first on.
	first int64
	ahead []frameSet
	// holeEnd is where the last long hole ends. A thin volume may have billions of regions.
	holeEnd int64
}

func (s *scanner) frames(ctx context.Context, n int64) (frameSet, error) {
	if min((n+1)*regionSize, s.size) <= s.holeEnd {
		return nil, nil
	}
	if n-s.first < int64(len(s.ahead)) {
		return s.ahead[n-s.first], nil
	}
	s.first, s.ahead = n, make([]frameSet, scansAtOnce)
	err := sideBySide(func(i int64) (err error) {
		s.ahead[i], err = s.extents.frames(ctx, n+i, s.size)
		return err
	})
	if err == nil && !slices.ContainsFunc(s.ahead, func(found frameSet) bool { return len(found) > 0 }) {
		err = s.skipHole(ctx, (n+scansAtOnce)*regionSize)
	}
	return s.ahead[0], err
}

// skipHole doubles its steps, so it looks beyond the hole only as far as the hole is long.
func (s *scanner) skipHole(ctx context.Context, from int64) error {
	s.holeEnd = from
	for step := int64(regionSize); s.holeEnd < s.size; step *= 2 {
		var holes [scansAtOnce]int64 // at the beginning of each step
		err := sideBySide(func(i int64) error {
			off := s.holeEnd + i*step
			if off >= s.size {
				return nil
			}
			first, err := s.extents(ctx, off, min(step, s.size-off), 1)
			if err == nil && first[0].Hole {
				holes[i] = first[0].Length
			}
			return err
		})
		for _, length := range holes {
			if s.holeEnd += length; length < step {
				return err
			}
		}
	}
	return nil
}

func sideBySide(scan func(i int64) error) error {
	var scans errgroup.Group
	for i := range int64(scansAtOnce) {
		scans.Go(func() error { return scan(i) })
	}
	return scans.Wait()
}

func (extents Extents) frames(ctx context.Context, n, size int64) (frameSet, error) {
	found, begin := frameSet{}, n*regionSize
	for off, end := int64(0), min(regionSize, size-begin); off < end; {
		list, err := extents(ctx, begin+off, end-off, 1<<16)
		if err != nil {
			return nil, err
		}
		for _, e := range list {
			for f := off / frameSize; !e.Hole && f*frameSize < off+e.Length; f++ {
				found[int(f)] = true
			}
			off += e.Length
		}
	}
	return found, nil
}
