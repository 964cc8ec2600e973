package cluster

import (
	"cmp"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// A snapshot, an open and a purge cost a raft round in each copyset of the volume. So in a pool with more than
// manyCopysets, a volume stays on its copysets until they have more chunks than the emptiest by 1/leadPart of the mean,
// and by at least leastLead.
const (
	manyCopysets = 128
	leadPart     = 8
	leastLead    = 256
)

// bin is a copyset that can take chunks of a segment.
type bin struct {
	id backend.CopysetID
	// chunks is how many chunks the copyset had, and taken how many it gets of this segment. bonus is subtracted from
	// their sum to prefer the copyset.
	chunks, taken, bonus int64
}

func (b *bin) isEmptier(than *bin) bool {
	own, other := b.chunks+b.taken-b.bonus, than.chunks+than.taken-than.bonus
	return own < other || own == other && b.taken < than.taken
}

// fill distributes the chunks of a segment among bins, which are sorted by id, and writes the choice to placed. It
// returns the bins that have taken chunks.
//
// A bin takes at most twice its even share of a segment, so that a few new copysets do not get all writes. Among equal
// bins, each volume begins with another one, and consecutive chunks go to different ones.
func fill(bins []bin, volume backend.VolumeID, placed []backend.CopysetID) []bin {
	n := len(bins)
	if n > manyCopysets {
		prefer(bins, placed)
	}
	most := int64((2*len(placed) + n - 1) / n)
	bins = rotated(bins, int(uint64(volume)%uint64(n)))
	bins = rotated(bins, emptiest(bins, most))
	for range placed {
		bins[emptiest(bins, most)].taken++
	}
	bins = slices.DeleteFunc(bins, func(b bin) bool { return b.taken == 0 })
	for round := range most {
		for _, b := range bins {
			if b.taken > round {
				placed[0], placed = b.id, placed[1:]
			}
		}
	}
	return bins
}

// prefer gives some copysets their bonus.
func prefer(bins []bin, ids []backend.CopysetID) {
	sum := int64(0)
	for _, b := range bins {
		sum += b.chunks
	}
	for _, id := range ids {
		if i, ok := slices.BinarySearchFunc(bins, id, func(b bin, id backend.CopysetID) int { return cmp.Compare(b.id, id) }); ok {
			bins[i].bonus = max(sum/int64(len(bins))/leadPart, leastLead)
		}
	}
}

// emptiest returns the first of the emptiest bins that have taken less than most.
func emptiest(bins []bin, most int64) int {
	best := -1
	for i := range bins {
		if bins[i].taken < most && (best < 0 || bins[i].isEmptier(&bins[best])) {
			best = i
		}
	}
	return best
}

func rotated(bins []bin, first int) []bin { return slices.Concat(bins[first:], bins[:first]) }
