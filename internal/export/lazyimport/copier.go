package lazyimport

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/volume"
)

const (
	// A task has copyDepth pieces of pieceSize bytes under way. Clients' reads queue behind them on the connection.
	copyDepth = 8
	pieceSize = 512 << 10
	// holeSize is the length from which zeros that the source has sent take no space in the volume.
	holeSize = 64 << 10
	// roundTime is how long a task copies before it makes its progress durable.
	roundTime = 2 * time.Second
)

// copier is one attempt of a task to copy the rest of an export. It fetches a piece before it locks anything in the
// volume, so no client waits behind it for the source.
type copier struct {
	from *source
	to   *gateway.Loan
	// next is where the next piece begins, and ahead describes what follows, as far as the source has told.
	next  int64
	ahead []backend.Extent

	mu sync.Mutex // guards the fields below while pieces are under way
	// unreadable counts the bytes that the source has failed to read. All data before readableTo could be read.
	unreadable, readableTo int64
}

// run copies in rounds, and detaches the volume after the last.
func (c *copier) run(ctx context.Context, progress volume.Progress) error {
	if err := c.flush(ctx); err != nil { // This finds a volume that is open elsewhere, before anything is fetched.
		return err
	}
	o, err := c.from.reload(ctx)
	if err != nil {
		return err
	}
	c.next, c.readableTo = o.Copied, o.Size
	for progress(c.next, o.Size); c.next < o.Size; progress(c.next, o.Size) {
		if err := c.copyRound(ctx, o.Size); err != nil {
			return err
		}
		if err := c.commit(ctx); err != nil {
			return err
		}
	}
	if c.unreadable > 0 {
		return fmt.Errorf("%w: it cannot read %d bytes, the first at offset %d; all else is copied: mend it and repeat `volume import --lazy`, or take zeros for them with `backup abandon`",
			errUnreadable, c.unreadable, c.readableTo)
	}
	return c.to.Do(ctx, func(v *volume.Volume) error { return v.DetachBackup(ctx) })
}

// copyRound starts pieces for roundTime, and waits for them.
func (c *copier) copyRound(ctx context.Context, size int64) (err error) {
	pieces, running := errgroup.WithContext(ctx)
	pieces.SetLimit(copyDepth)
	for began := time.Now(); c.next < size && time.Since(began) < roundTime && running.Err() == nil; {
		if len(c.ahead) == 0 {
			if c.ahead, err = c.from.extents(running, c.next, size); err != nil {
				break
			}
		}
		e := &c.ahead[0]
		off, end := c.next, c.next+e.Length
		if !e.Hole {
			end = min(end, roundUp(off+1, pieceSize))
			pieces.Go(func() error { return c.copyPiece(running, off, end) })
		}
		if c.next, e.Length = end, e.Length-(end-off); e.Length == 0 {
			c.ahead = c.ahead[1:]
		}
	}
	return cmp.Or(pieces.Wait(), err, ctx.Err())
}

// copyPiece copies a range. If the source cannot read it, it tries each half, so that a bad block costs only itself.
func (c *copier) copyPiece(ctx context.Context, off, end int64) error {
	data, err := c.from.read(ctx, off, end)
	switch {
	case err == nil:
		return c.fill(ctx, data, off)
	case !errors.Is(err, errUnreadable):
		return err
	case end-off > blockSize:
		middle := roundUp(off+(end-off)/2, blockSize)
		if err := c.copyPiece(ctx, off, middle); err != nil {
			return err
		}
		return c.copyPiece(ctx, middle, end)
	}
	return c.noteUnreadable(ctx, off, end)
}

// noteUnreadable counts a block that the source cannot read, unless a client has overwritten it.
func (c *copier) noteUnreadable(ctx context.Context, off, end int64) error {
	var needed bool
	err := c.to.Do(ctx, func(v *volume.Volume) (err error) {
		needed, err = v.NeedsSource(ctx, off, end-off)
		return err
	})
	if err != nil || !needed {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.unreadable, c.readableTo = c.unreadable+end-off, min(c.readableTo, off)
	return nil
}

// fill gives the volume runs of data and runs of zeros separately, because it skips only a run that is all zeros.
func (c *copier) fill(ctx context.Context, data []byte, off int64) error {
	zerosAt := func(at int) bool {
		part := data[at:min(at+holeSize, len(data))]
		return bytes.Count(part, []byte{0}) == len(part)
	}
	for from, to := 0, 0; from < len(data); from = to {
		for zeros := zerosAt(from); to < len(data) && zerosAt(to) == zeros; {
			to = min(to+holeSize, len(data))
		}
		if err := c.to.Do(ctx, func(v *volume.Volume) error { return v.Fill(ctx, data[from:to], off+int64(from)) }); err != nil {
			return err
		}
	}
	return nil
}

// commit records the progress, if the source still looks the same. The data must be durable first, because neither
// readers nor later attempts ask the source for what the record counts as copied.
func (c *copier) commit(ctx context.Context) error {
	o := c.from.cached()
	check := o.Fingerprint.checkHead
	if c.next == o.Size {
		check = o.Fingerprint.check
	}
	if err := c.from.use(ctx, check); err != nil {
		return err
	}
	if err := c.flush(ctx); err != nil {
		return err
	}
	if err := saveCopied(ctx, c.from.all.meta, c.from.volume.ID, min(c.next, c.readableTo)); err != nil {
		return err
	}
	_, err := c.from.reload(ctx)
	return err
}

func (c *copier) flush(ctx context.Context) error {
	return c.to.Do(ctx, func(v *volume.Volume) error { return v.Flush(ctx) })
}
