package mds

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

const (
	// DefaultRecycleKeep is how long a removed volume can be recovered.
	DefaultRecycleKeep = 7 * 24 * time.Hour
	// PurgeAtOnce, as PurgeOptions.Keep, deletes removed volumes right away.
	PurgeAtOnce = time.Duration(-1)

	// purgeRetry is the pause after a failed purge. It is also how long a caller of PurgeVolume has to finish before
	// the purger takes over.
	purgeRetry = time.Minute
	// purgeForever is the pause while the recycle bin is empty: WakePurger ends it.
	purgeForever = time.Duration(math.MaxInt64)

	// purgeTimeout bounds one batch, so that a pool that has stopped does not keep the others from freeing space.
	purgeTimeout = time.Minute
	// purgePause bounds the pause between two batches of a volume.
	purgePause = 2 * time.Second

	// purgeRate bounds the chunks that DeletePaced deletes in a second, so that volumes in use stay
	// fast. purgeBatch is how many one call deletes.
	purgeRate  = 1000
	purgeBatch = 64
)

// PurgeOptions of a Purger.
type PurgeOptions struct {
	// Keep is how long removed volumes stay recoverable, counted while an MDS runs. 0 is DefaultRecycleKeep,
	// below 0 is PurgeAtOnce.
	Keep time.Duration
	// Delete deletes chunks of a volume, as backend.Chunks does: it skips those that do
	// not exist, and the deletion is durable when it returns.
	Delete func(ctx context.Context, volume backend.VolumeID, chunks []backend.ChunkRef) error
	// Expired, if set, is called once for each volume whose time in the recycle bin is over, as soon as it cannot be
	// recovered any more. It is not called in a transaction.
	Expired func(backend.VolumeInfo)
}

// Purger deletes, in the background, the volumes that were in the recycle bin for long enough. It also finishes
// interrupted purges. waiting, unlock, noteAt and shrunk belong to its goroutine; the other fields are constant.
type Purger struct {
	mds     *MDS
	keep    time.Duration
	delete  func(context.Context, backend.VolumeID, []backend.ChunkRef) error
	expired func(backend.VolumeInfo) // nil for no callback
	pace    *rate.Limiter
	cancel  context.CancelFunc
	done    chan struct{} // closed when the purger has stopped
	// waiting has the volumes that were not due at the last check, the oldest first. Volumes that were removed since
	// the bin was listed are younger than all of them. noteAt is the uptime at which the uptime is stored next.
	waiting []removal
	noteAt  time.Duration
	// unlock is the uptime at which the bin must be listed again because a lock ends, or 0.
	unlock time.Duration
	// shrunk has the purged volumes with clones that this purger has shrunk: see shrink.go.
	shrunk map[backend.VolumeID]shrinkage
}

// StartPurger starts a Purger. MDS.Close stops it.
func (m *MDS) StartPurger(opts PurgeOptions) *Purger {
	ctx, cancel := context.WithCancel(m.background)
	p := &Purger{
		mds: m, keep: max(cmp.Or(opts.Keep, DefaultRecycleKeep), 0), delete: opts.Delete, expired: opts.Expired,
		pace: rate.NewLimiter(purgeRate, purgeBatch), cancel: cancel, done: make(chan struct{}), shrunk: map[backend.VolumeID]shrinkage{},
	}
	m.running.Go(func() {
		defer close(p.done)
		p.run(ctx)
	})
	return p
}

// Stop ends the purger before the MDS is closed, and waits for it.
func (p *Purger) Stop() {
	p.cancel()
	<-p.done
	if p.needsUptime(p.mds.background) {
		_ = p.mds.noteUptime(p.mds.background) // if this fails, the volumes are kept a little longer
	}
}

// needsUptime reports whether a volume in the bin or a lock waits for the stored uptime to advance.
func (p *Purger) needsUptime(ctx context.Context) bool {
	lockEnd, _ := store.Read(ctx, p.mds.db, store.LastLockEnd.Last)
	stored, _ := store.Read(ctx, p.mds.db, store.Uptime)
	return len(p.waiting) > 0 || time.Duration(lockEnd) > stored
}

// WakePurger has the purger look at the recycle bin now. Callers of RemoveVolume call it once
// the last opener of the volume cannot write any more.
func (m *MDS) WakePurger() {
	waits.Wake(m.wakePurger)
}

func (p *Purger) run(ctx context.Context) {
	for pause := time.Duration(0); waits.Nap(ctx, pause, p.mds.wakePurger); {
		if p.mds.AwaitWitnesses(ctx) != nil { // old metadata may not know that a volume was recovered
			pause = time.Second
			continue
		}
		wait, err := p.purgeDue(ctx)
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			p.mds.log.Error("purge of the recycle bin failed", "retry_in", purgeRetry, "err", err)
			wait, p.waiting = purgeRetry, nil
		}
		pause = wait
	}
}

// purgeDue purges all volumes that are due, and returns the time until the next one is. If one
// fails, it goes on with the others.
func (p *Purger) purgeDue(ctx context.Context) (time.Duration, error) {
	now, cutoff := p.mds.now(), p.mds.uptime.now()-p.keep
	due, err := p.due(ctx, cutoff)
	if err != nil {
		return 0, err
	}
	var failed []error
	wait := purgeForever
	for _, id := range due {
		if began, ok := p.mds.purgedByCaller.Load(id); ok && now.Sub(began.(time.Time)) < purgeRetry {
			wait = purgeRetry
			continue
		}
		failed = append(failed, p.purge(ctx, id, cutoff))
	}
	if len(p.waiting) > 0 {
		wait = min(wait, p.waiting[0].at+p.keep-p.mds.uptime.now())
	}
	if p.unlock != 0 {
		wait = min(wait, p.unlock-p.mds.uptime.now())
	}
	if p.needsUptime(ctx) {
		wait = min(wait, p.noteUptime(ctx))
	}
	return wait, errors.Join(failed...)
}

// due returns the volumes that were removed at or before an uptime, and those whose purge was interrupted.
func (p *Purger) due(ctx context.Context, cutoff time.Duration) (ids []backend.VolumeID, err error) {
	if len(p.waiting) == 0 || p.waiting[len(p.waiting)-1].at <= cutoff || p.unlock != 0 && p.unlock <= p.mds.uptime.now() {
		if p.waiting, p.unlock, err = p.mds.removals(ctx); err != nil {
			return nil, err
		}
	}
	for ; len(p.waiting) > 0 && p.waiting[0].at <= cutoff; p.waiting = p.waiting[1:] {
		ids = append(ids, p.waiting[0].id)
	}
	begun, err := p.interrupted(ctx)
	return append(ids, slices.DeleteFunc(begun, func(id backend.VolumeID) bool { return slices.Contains(ids, id) })...), err
}

// noteUptime stores the uptime if that is due, and returns the time until it is due again.
func (p *Purger) noteUptime(ctx context.Context) time.Duration {
	now := p.mds.uptime.now()
	if now >= p.noteAt {
		if p.noteAt != 0 {
			_ = p.mds.noteUptime(ctx) // if this fails, the next call makes up for it
		}
		p.noteAt = now + p.mds.uptime.nextNote()
	}
	return p.noteAt - now
}

// purge deletes one volume of the recycle bin. After a crash it can begin anew.
func (p *Purger) purge(ctx context.Context, id backend.VolumeID, cutoff time.Duration) error {
	var marked *backend.VolumeInfo // It is nil if the purge had begun before.
	err := p.mds.markPurging(ctx, id, func(tx store.Txn, v *store.Volume) error {
		err := expiredBy(cutoff)(tx, v)
		marked = nil
		if err == nil && v.State != store.VolumePurging {
			marked = new(v.Info())
		}
		return err
	})
	// With ErrBusy, the volume is marked too, and only its chunks stay for its clones.
	if p.expired != nil && marked != nil && (err == nil || errors.Is(err, backend.ErrBusy)) {
		p.expired(*marked)
	}
	if errors.Is(err, errCloned) {
		return p.shrink(ctx, id)
	}
	delete(p.shrunk, id)
	switch {
	case errors.Is(err, backend.ErrBusy), errors.Is(err, backend.ErrInvalid), errors.Is(err, backend.ErrNotFound):
		return nil // recovered, or purged by somebody else, since it was listed
	case err != nil:
		return err
	}
	segments := 0
	err = p.mds.eachPage(ctx, id, func(page []backend.Segment) error {
		for batch := range backend.ChunkBatches(page) {
			// Chunks are sparse, so only the duration shows how much work a batch was. Pausing for as long keeps the
			// volumes in use fast.
			began := time.Now()
			deleting, cancel := context.WithTimeout(ctx, purgeTimeout)
			err := p.delete(deleting, id, p.mds.Remaining(batch))
			cancel()
			if err != nil {
				return err
			}
			if !waits.Sleep(ctx, min(time.Since(began), purgePause)) {
				return ctx.Err()
			}
		}
		segments += len(page)
		return nil
	})
	if err != nil {
		return err
	}
	if err := p.mds.PurgeDone(ctx, id); err != nil {
		return err
	}
	p.mds.log.Info("volume purged", "volume", uint64(id), "segments", segments)
	return nil
}

// DeletePaced deletes chunks at the pace of background work.
func (p *Purger) DeletePaced(ctx context.Context, id backend.VolumeID, chunks []backend.ChunkRef) error {
	for batch := range slices.Chunk(chunks, purgeBatch) {
		if err := p.pace.WaitN(ctx, len(batch)); err != nil {
			return err
		}
		if err := p.delete(ctx, id, batch); err != nil {
			return err
		}
	}
	return nil
}
