package lazyimport

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/volume"
	"github.com/opencurve/curve-nbd/volume/copier"
)

const (
	// A task has copyDepth pieces of pieceSize bytes under way. Clients' reads queue behind them on the connection.
	copyDepth = 8
	pieceSize = 512 << 10
	// roundTime is how long a task copies before it makes its progress durable.
	roundTime = 2 * time.Second
)

// filler is one attempt of a task to copy the rest of an export. It fetches a piece before it locks anything in the
// volume, so no client waits behind it for the source.
type filler struct {
	from     *source
	to       volume.Opens
	progress volume.Progress
}

// run copies what is left, and then detaches the volume.
func (f filler) run(ctx context.Context) error {
	if err := f.to.Flush(ctx); err != nil { // This finds a volume that is open elsewhere, before anything is fetched.
		return err
	}
	o, err := f.from.reload(ctx)
	if err != nil {
		return err
	}
	f.progress(o.Copied, o.Size)
	end, err := copier.Job{
		From: copier.Checkpoint{Next: o.Copied}, End: o.Size, Piece: pieceSize, Depth: copyDepth, Interval: roundTime,
		List: f.list, Read: f.read, Write: f.to.Fill, Commit: f.commit,
		Weigh: func(int64) int64 { return pieceSize }, // A small request delays the reads of clients too.
	}.Run(ctx)
	if err != nil {
		return err
	} else if end.Lost.Bytes > 0 {
		return fmt.Errorf("%w: it cannot read %d bytes, the first at offset %d; all else is copied: mend it and repeat `volume import --lazy`, or take zeros for them with `backup abandon`",
			errUnreadable, end.Lost.Bytes, end.Lost.Ranges[0].Offset)
	}
	return f.to(ctx, func(v *volume.Volume) error { return v.DetachBackup(ctx) })
}

func (f filler) list(ctx context.Context, off, length int64) ([]copier.Extent, error) {
	return copier.WithoutHoles(f.from.extents(ctx, off, off+length))
}

// read does not count a range as unreadable if clients have overwritten it.
func (f filler) read(ctx context.Context, off, length int64, use copier.Use) ([]copier.Range, error) {
	data, err := f.from.read(ctx, off, off+length)
	if err == nil {
		return nil, use(data, off)
	} else if !errors.Is(err, errUnreadable) {
		return nil, err
	}
	return nil, f.to(ctx, func(v *volume.Volume) error {
		if needed, err := v.NeedsSource(ctx, off, length); err != nil || !needed {
			return err
		}
		return copier.ErrUnreadable
	})
}

// commit records the progress, if the source still matches its fingerprint. The data must be durable first, because
// neither readers nor later attempts ask the source for what the record counts as copied.
func (f filler) commit(ctx context.Context, at copier.Checkpoint) error {
	o, copied := f.from.cached(), at.Next
	check := o.Fingerprint.checkHead
	if at.Next == o.Size {
		check = o.Fingerprint.check
	}
	if at.Lost.Bytes > 0 {
		copied = at.Lost.Ranges[0].Offset
	}
	if err := f.from.use(ctx, check); err != nil {
		return err
	}
	if err := f.to.Flush(ctx); err != nil {
		return err
	}
	if err := saveCopied(ctx, f.from.all.meta, f.from.volume.ID, copied); err != nil {
		return err
	}
	_, err := f.from.reload(ctx)
	f.progress(at.Next, o.Size)
	return err
}
