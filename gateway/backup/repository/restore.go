package repository

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume/copier"
)

// Sink is a new volume, which reads as zeros. Write is called concurrently, and may keep data.
type Sink interface {
	Write(ctx context.Context, data []byte, off int64) error
	Flush(ctx context.Context) error
}

// DirtySink is a Sink with backend.Lacks.DirtyHoles, and a size of whole chunks. It gets the snapshot's stored zeros too.
type DirtySink struct{ Sink }

// RestorePoint is the checkpoint of Restore.
type RestorePoint struct {
	// Volume and Epoch are for the caller: the open through which it writes.
	Volume backend.VolumeID `json:"volume"`
	Epoch  backend.Epoch    `json:"epoch"`
	// Next is the first region that is not durable there.
	Next    int64  `json:"next"`
	Skipped Damage `json:"skipped"`
}

// Restore copies a backup, from the checkpoint on, and flushes. Damage is ErrChecksum; with skipDamaged it
// is left as zeros, and returned.
func (r *Repository) Restore(ctx context.Context, m *Manifest, to Sink, skipDamaged bool, journal Journal, at RestorePoint) (Damage, error) {
	done, total := int64(0), m.DataBytes()
	// A piece is a region, because its frames are fetched in the order of their packs.
	job := copier.Job{Piece: regionSize, Depth: 1, IntervalBytes: max(1, r.checkpointBytes), List: m.listRegions, Write: to.Write}
	for n, region := range m.Regions {
		job.End = max(job.End, (n+1)*regionSize)
		if n < at.Next {
			done += region.Frames * frameSize
		}
	}
	read := r.readFrames
	_, job.Thick = to.(DirtySink)
	if job.Thick {
		read, job.End = r.readChunks, m.regionCount()*regionSize
		done, total = m.storedBefore(min(at.Next, m.regionCount())*regionSize), m.storedBefore(job.End)
		job.List = func(_ context.Context, _, length int64) ([]copier.Extent, error) {
			return []copier.Extent{{Length: length}}, nil
		}
	} else {
		job.Weigh = func(off int64) int64 { return m.Regions[off/regionSize].Frames * frameSize }
	}
	job.From = copier.Checkpoint{Next: min(at.Next, job.End/regionSize) * regionSize, Lost: at.Skipped.forCopier()}
	job.Read = func(ctx context.Context, off, _ int64, use copier.Use) ([]copier.Range, error) {
		n := off / regionSize
		var lost []Range
		x, err := r.readIndex(ctx, m, n)
		if isLost(err) {
			lost, err = []Range{m.rangeOf(n, 0, regionFrames)}, nil
			if skipDamaged {
				_, err = read(ctx, m, n, nil, use) // a DirtySink needs the zeros
			}
		} else if err == nil {
			lost, err = read(ctx, m, n, x, use)
		}
		if err == nil && len(lost) > 0 && !skipDamaged {
			var found Damage
			found.add(lost)
			err = fmt.Errorf("%w: backup %s is damaged: at least %v; restore another one, or the rest with --skip-damaged", backend.ErrChecksum, m.Name(), found)
		}
		return Damage{Ranges: lost}.forCopier().Ranges, err
	}
	job.Done = func(bytes int64) {
		done += max(bytes, frameSize)
		journal.Progress(done, total)
	}
	job.Commit = func(ctx context.Context, reached copier.Checkpoint) error {
		if err := to.Flush(ctx); err != nil {
			return err
		}
		at.Next, at.Skipped = reached.Next/regionSize, damageOf(reached.Lost)
		return journal.Save(ctx, at)
	}
	if _, err := job.Run(ctx); err != nil {
		return Damage{}, err
	}
	return at.Skipped, nil
}

// listRegions describes the regions that have data, from an offset on, and the gaps between them.
func (m *Manifest) listRegions(_ context.Context, off, _ int64) (all []copier.Extent, _ error) {
	for _, n := range slices.Sorted(maps.Keys(m.Regions)) {
		gap := n*regionSize - off
		if gap > 0 {
			all = append(all, copier.Extent{Length: gap, Kind: copier.Same})
		}
		if gap >= 0 {
			all, off = append(all, copier.Extent{Length: regionSize}), off+gap+regionSize
		}
	}
	return all, nil
}
