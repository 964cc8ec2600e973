package attach

import (
	"context"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// OpenRecord is the ledger's view of one open, from its start to its close. Its methods may be called concurrently.
type OpenRecord struct {
	// Previous is the epoch of the open before this one, or 0.
	Previous backend.Epoch
	history  *WriterHistory
	volume   backend.VolumeID
	// off says that the open has no real epoch, so nothing is recorded.
	off bool
	// opened is the epoch of the lease, and since that of the last earlier open that may have brought a writer.
	opened, since backend.Epoch

	// mu is the lock on all below. It is held during calls to the MDS.
	mu waits.Mutex
	// epoch is above opened if the backend has raised it.
	epoch backend.Epoch
	// recorded says that the volume's entry includes this open, and vouched that it says that no new client writes.
	recorded, noNewWriter bool
	// begun and continued say that a new writer, or one that has returned, has been let in.
	begun, continued bool
}

// Raiser is a backend.Meta that may raise the epoch of a volume while it is open. It tells the function of each such step.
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

// Admits says whether a client may go on writing under this open. The clients of one open share the volume, so a new
// writer here outdates only a client whose Policy has Sole.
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

// Begin must succeed before a new client writes. It outdates the writers of earlier opens, and needs the MDS only if
// this open has vouched for itself. It returns backend.ErrStaleEpoch if a later open has relied on that.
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

// Keep says that a writer of this open may return after its end, so that later opens vouch for themselves.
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

// End says that the clients of this open have left for good. The entry stays if it is there for those of an earlier one.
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
