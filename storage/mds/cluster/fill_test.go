package cluster

import (
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

// fillSegments places segments of 64 chunks on copysets of a given nearness, and returns the chunks of each copyset.
func fillSegments(segments int, near ...nearness) []int64 {
	chunks := make([]int64, len(near))
	for range segments {
		bins, placed := make([]bin, len(near)), make([]backend.CopysetID, 64)
		for i := range bins {
			bins[i] = bin{id: backend.CopysetID(i + 1), chunks: chunks[i], nearness: near[i]}
		}
		fill(bins, 1, placed)
		for _, id := range placed {
			chunks[id-1]++
		}
	}
	return chunks
}

func TestNewChunksAreNearTheirWriterAsFarAsBalanceAllows(t *testing.T) {
	near := []nearness{0, nearLeader, nearReplica, 0, nearLeader, nearReplica}
	if got := fillSegments(4, near...); got[1] != 128 || got[4] != 128 {
		t.Errorf("a small volume has %v chunks on the copysets", got)
	}
	if got := fillSegments(10, near...); got[0] > 0 || got[2] == 0 {
		t.Errorf("a larger one has %v: near replicas come before far ones", got)
	}
	const mean = 1000 * 64 / 6
	if got := fillSegments(1000, near...); got[1]-got[0] > mean/leadPart+1 {
		t.Errorf("a large one has %v", got)
	}
	if got := fillSegments(1, nearLeader, 0, 0, 0, 0, 0); got[0] != 32 {
		t.Errorf("with one near leader, a segment has %v", got)
	}
}
