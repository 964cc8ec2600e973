package embedded

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
)

// maxRanges bounds the ranges that a problem or an event names.
const maxRanges = 8

// reportDamage reports a problem for as long as the chunk store knows of damage. It looks up the volumes' names each
// time: the problem advises overwriting the blocks, and under an outdated name that would destroy the data of another
// volume.
func (b *Backend) reportDamage(store *chunkstore.Store) {
	damage := store.Damage()
	if len(damage) == 0 {
		b.troubles.End(troubleDamage)
		return
	}
	var parts []string
	for _, r := range b.nameRanges(damage) {
		parts = append(parts, fmt.Sprintf("%s, %s", cmp.Or(r.Name, r.Volume.String()), rangeText(r)))
	}
	if len(damage) > maxRanges {
		parts = append(parts, "and more")
	}
	b.troubles.Report(troubleDamage, problem.New(problem.DamageFound, problem.Subject{}, "stored data is damaged: %s", strings.Join(parts, "; ")).
		Explained("reads of these blocks fail, in the volume or in its snapshots",
			"overwrite them and remove the snapshots that have them, or restore the volume from a backup"))
}

// nameRanges returns the first maxRanges ranges, each with the name of its volume and its offset in that, as far as the
// metadata know them.
func (b *Backend) nameRanges(ranges []backend.LostRange) []backend.LostRange {
	ranges = slices.Clone(ranges[:min(len(ranges), maxRanges)])
	if err := b.mds.NameRanges(b.background, ranges); err != nil {
		b.log.Warn("cannot find the volumes of some chunks", "err", err)
	}
	return ranges
}

func rangeText(r backend.LostRange) string {
	if r.Name == "" {
		return r.Chunk.String()
	}
	return fmt.Sprintf("%d bytes at offset %d", r.Len, r.VolumeOff)
}

// recomputed collects the blocks that have got a new checksum after a power cut, by volume.
type recomputed struct {
	// report is Options.Recomputed.
	report func(volume, blocks string)

	mu       sync.Mutex // guards byVolume
	byVolume map[backend.VolumeID]*recomputedBlocks
}

type recomputedBlocks struct {
	count int
	// ranges has at most maxRanges.
	ranges []backend.LostRange
}

// add implements chunkstore.Options.Recomputed.
func (r *recomputed) add(volume backend.VolumeID, chunk backend.ChunkID, blocks []int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byVolume[volume] == nil {
		r.byVolume[volume] = new(recomputedBlocks)
	}
	all := r.byVolume[volume]
	all.count += len(blocks)
	ranges := backend.RangesOf(volume, chunk, blocks)
	all.ranges = append(all.ranges, ranges[:min(len(ranges), maxRanges-len(all.ranges))]...)
}

// reportRecomputed reports the blocks that were collected since the last call.
func (b *Backend) reportRecomputed() {
	r := b.recomputed
	r.mu.Lock()
	byVolume := maps.Clone(r.byVolume)
	clear(r.byVolume)
	r.mu.Unlock()
	for volume, all := range byVolume {
		ranges := b.nameRanges(all.ranges)
		text := fmt.Sprintf("%d blocks were written or damaged before a power cut, and their content cannot be verified; the first are %s",
			all.count, strings.Join(each.Map(ranges, rangeText), ", "))
		if r.report != nil {
			r.report(cmp.Or(ranges[0].Name, volume.String()), text)
		}
	}
}
