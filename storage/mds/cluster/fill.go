package cluster

import (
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

// nearness says what a copyset has on the machine of the gateway that writes. A replica saves its reads a trip over the
// network, and the leader its writes too. So a near copyset may get ahead of the others as one that the volume uses.
type nearness int64

const (
	nearReplica nearness = iota + 1
	nearLeader
)

// bin is a copyset that can take chunks of a segment.
type bin struct {
	id backend.CopysetID
	// chunks is how many chunks the copyset had, and taken how many it gets of this segment. bonus is subtracted from
	// their sum to prefer the copyset.
	chunks, taken, bonus int64
	// most bounds taken.
	most     int64
	nearness nearness
}

func (b *bin) isEmptier(than *bin) bool {
	own, other := b.chunks+b.taken-b.bonus, than.chunks+than.taken-than.bonus
	return own < other || own == other && b.taken < than.taken
}

// fill distributes the chunks of a segment among bins, which are sorted by id, and writes the choice to placed. It
// returns the bins that have taken chunks.
//
// A bin takes at most twice its even share of a segment, so that a few new copysets do not get all writes. One with a near
// leader may take half. Among equal bins, each volume begins with another one, and consecutive chunks go to different ones.
func fill(bins []bin, volume backend.VolumeID, placed []backend.CopysetID) []bin {
	n, lead := len(bins), allowedLead(bins)
	anyFar := slices.ContainsFunc(bins, func(b bin) bool { return b.nearness != nearLeader })
	for i := range bins {
		b := &bins[i]
		b.most = int64((2*len(placed) + n - 1) / n)
		b.bonus = lead * int64(b.nearness) / int64(nearLeader)
		if b.nearness == nearLeader && anyFar {
			b.most = max(b.most, int64(len(placed)+1)/2)
		}
		if n > manyCopysets && slices.Contains(placed, b.id) {
			b.bonus += lead
		}
	}
	bins = rotated(bins, int(uint64(volume)%uint64(n)))
	bins = rotated(bins, emptiest(bins))
	for range placed {
		bins[emptiest(bins)].taken++
	}
	bins = slices.DeleteFunc(bins, func(b bin) bool { return b.taken == 0 })
	for round := int64(0); len(placed) > 0; round++ {
		for _, b := range bins {
			if b.taken > round {
				placed[0], placed = b.id, placed[1:]
			}
		}
	}
	return bins
}

// allowedLead returns by how many chunks a preferred copyset may get ahead of the others.
func allowedLead(bins []bin) int64 {
	sum := int64(0)
	for _, b := range bins {
		sum += b.chunks
	}
	return max(sum/int64(len(bins))/leadPart, leastLead)
}

// emptiest returns the first of the emptiest bins that may take more.
func emptiest(bins []bin) int {
	best := -1
	for i := range bins {
		if bins[i].taken < bins[i].most && (best < 0 || bins[i].isEmptier(&bins[best])) {
			best = i
		}
	}
	return best
}

func rotated(bins []bin, first int) []bin { return slices.Concat(bins[first:], bins[:first]) }
