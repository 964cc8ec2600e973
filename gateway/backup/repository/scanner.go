package repository

import (
	"context"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// scanSpan is how far a scanner looks ahead. It doubles while there are only holes: a thin volume may have
	// billions of regions.
	scanSpan = 256 * regionSize
	// scanPage bounds the extents of one answer.
	scanPage = 1 << 16
)

// frameSet has frames of one region.
type frameSet map[int]bool

// scanner finds the frames that are not in holes, in ascending regions.
type scanner struct {
	extents Extents
	size    int64
	// ahead describes the volume from at on. It was the answer for span bytes.
	ahead    []backend.Extent
	at, span int64
	// holeEnd is where the last hole ends.
	holeEnd int64
}

func (s *scanner) frames(ctx context.Context, n int64) (frameSet, error) {
	found, begin := frameSet{}, n*regionSize
	for end := min(begin+regionSize, s.size); s.at < end; {
		if len(s.ahead) == 0 {
			if err := s.fetch(ctx, max(s.at, begin)); err != nil {
				return nil, err
			}
		}
		e := s.ahead[0]
		to := s.at + e.Length
		if e.Hole {
			s.holeEnd = to
		}
		for f := max(s.at-begin, 0) / frameSize; !e.Hole && begin+f*frameSize < min(to, end); f++ {
			found[int(f)] = true
		}
		if to > end {
			break
		}
		s.ahead, s.at = s.ahead[1:], to
	}
	return found, nil
}

func (s *scanner) fetch(ctx context.Context, off int64) (err error) {
	s.at, s.span = off, min(max(2*s.span, scanSpan), s.size-off)
	if s.ahead, err = s.extents(ctx, off, s.span, scanPage); err == nil && (len(s.ahead) > 1 || !s.ahead[0].Hole) {
		s.span = 0
	}
	return err
}

// frames looks at one region only.
func (extents Extents) frames(ctx context.Context, n, size int64) (frameSet, error) {
	one := scanner{extents: extents, size: min(size, (n+1)*regionSize)}
	return one.frames(ctx, n)
}
