package attach

import (
	"context"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// OpenRecord is the WriterHistory's state for one open, from its start to its close. Its methods may be called
// concurrently.
type OpenRecord struct {
	// Previous is the epoch of the open before this one, or 0.
	Previous backend.Epoch
	history  *WriterHistory
	volume   backend.VolumeID
	// off says that the open has no real epoch, so nothing is recorded. It is constant, like the other fields above mu.
	off bool
	// opened is the epoch of the lease. since is the epoch of the last earlier open that may have brought a new writer.
	opened, since backend.Epoch

	// mu guards the fields below. It is held during calls to the MDS.
	mu waits.Mutex
	// epoch is the open's present epoch, which the backend may raise (see Raiser). Invariant: epoch >= opened.
	epoch backend.Epoch
	// recorded says that the volume's entry includes this open. noNewWriter says that the entry lists the open as
	// harmless, so Begin must update it before a new client writes.
	recorded, noNewWriter bool
	// begun says that Begin has let a new writer in, and continued that Admits has accepted a stamp.
	begun, continued bool
}

// Raiser is a backend.Meta that may raise the epoch of a volume while it is open. It calls the function given to
// OnRaise each time it does.
type Raiser interface {
	OnRaise(func(id backend.VolumeID, opened, now backend.Epoch))
}

func (t *OpenRecord) lock() (unlock func()) {
	t.mu.Lock()
	return t.mu.Unlock
}

// Stamp returns the stamp for the writers of this open.
func (t *OpenRecord) Stamp() Stamp {
	defer t.lock()()
	return Stamp(t.epoch)
}

// Admits reports whether a returning client with stamp s may go on writing under this open. The clients of one open
// share the volume, so a new writer of this open outdates the client only if sole is set (see Policy.Sole).
func (t *OpenRecord) Admits(s Stamp, sole bool) bool {
	defer t.lock()()
	since := t.since
	if sole && t.begun {
		since = t.opened
	}
	admits := s != OutdatedStamp && backend.Epoch(s) >= since
	t.continued = t.continued || admits
	return admits
}

// Begin must succeed before a new client writes. It outdates the writers of earlier opens. It needs the MDS only if
// this open is recorded as harmless, and returns backend.ErrStaleEpoch if a later open has already relied on that.
func (t *OpenRecord) Begin(ctx context.Context) error {
	defer t.lock()()
	if t.noNewWriter {
		superseded := false
		err := t.history.edit(ctx, t.volume, func(e entry) entry {
			superseded = e.Through > t.epoch
			if superseded {
				return e
			}
			return t.history.withdrawn(entry{entryVersion, t.opened, t.epoch, e.Opening})
		})
		if err != nil {
			return fmt.Errorf("record the new writer of %v: %w", t.volume, err)
		} else if superseded {
			return backend.ErrStaleEpoch
		}
	}
	t.noNewWriter, t.begun = false, true
	return nil
}

// Keep stores this open's epoch in the volume's entry, because a writer may return after the open has ended. Every open
// raises the epoch, so without the entry a restart or a flatten would look like another writer, and fence that client.
func (t *OpenRecord) Keep(ctx context.Context) error {
	defer t.lock()()
	if t.recorded || t.off {
		return nil
	}
	return t.recordLocked(ctx)
}

func (t *OpenRecord) recordLocked(ctx context.Context) error {
	err := t.history.edit(ctx, t.volume, func(e entry) entry {
		if e.Through < t.opened {
			e = entryAt(t.opened)
		}
		e.Through = max(e.Through, t.epoch)
		return e
	})
	t.recorded = t.recorded || err == nil
	return t.history.ignoreLastingError(t.volume, err)
}

// Raise notes that the backend has given this open a higher epoch.
func (t *OpenRecord) Raise(ctx context.Context, epoch backend.Epoch) error {
	defer t.lock()()
	t.epoch = max(t.epoch, epoch)
	if !t.recorded {
		return nil
	}
	return t.recordLocked(ctx)
}

// End deletes the volume's entry, because the clients of this open have left for good. The entry stays if a writer of
// an earlier open may still return, or if a later open has extended it.
func (t *OpenRecord) End(ctx context.Context) error {
	defer t.lock()()
	if !t.recorded || t.noNewWriter && !t.continued {
		return nil
	}
	return t.history.edit(ctx, t.volume, func(e entry) entry {
		if e.Through > t.epoch {
			return e
		}
		return entry{}
	})
}
