package repository

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
)

// Sink is a new volume, which reads as zeros. Write is called concurrently, and may keep data.
type Sink interface {
	Write(ctx context.Context, data []byte, off int64) error
	Flush(ctx context.Context) error
}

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
	var done, unsaved atomic.Int64
	total, numbers := m.DataBytes(), m.regionNumbers()
	write := func(data []byte, off int64) error {
		unsaved.Add(frameSize)
		journal.Progress(done.Add(frameSize), total)
		return writeSparse(ctx, to, data, off)
	}
	for i, n := range numbers {
		if n < at.Next {
			done.Add(m.Regions[n].Frames * frameSize)
			continue
		}
		lost, err := r.readRegion(ctx, m, n, write)
		if err != nil {
			return Damage{}, err
		}
		if at.Skipped.add(lost); len(lost) > 0 && !skipDamaged {
			return Damage{}, fmt.Errorf("%w: backup %s is damaged: at least %v; restore another one, or the rest with --skip-damaged", backend.ErrChecksum, m.Name(), at.Skipped)
		}
		if at.Next = n + 1; unsaved.Load() < r.checkpointBytes && i < len(numbers)-1 {
			continue
		}
		unsaved.Store(0)
		if err := to.Flush(ctx); err != nil {
			return Damage{}, err
		}
		if err := journal.Save(ctx, at); err != nil {
			return Damage{}, err
		}
	}
	return at.Skipped, nil
}

func (r *Repository) readRegion(ctx context.Context, m *Manifest, n int64, use func([]byte, int64) error) (lost []Range, err error) {
	x, err := r.readIndex(ctx, m, n)
	if isLost(err) {
		return []Range{m.rangeOf(n, 0, regionFrames)}, nil
	}
	if err != nil {
		return nil, err
	}
	return r.readFrames(ctx, m, n, x, use)
}

// writeSparse leaves out blocks of zeros, so that the volume is as thin as the original.
func writeSparse(ctx context.Context, to Sink, data []byte, off int64) error {
	const block = backend.ChecksumBlock
	for begin := 0; begin < len(data); {
		end := begin
		for end < len(data) && !isZero(data[end:min(end+block, len(data))]) {
			end = min(end+block, len(data))
		}
		if end > begin {
			if err := to.Write(ctx, data[begin:end], off+int64(begin)); err != nil {
				return err
			}
		}
		begin = end + block
	}
	return nil
}
