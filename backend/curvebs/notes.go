package curvebs

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
)

const (
	notesPrefix = "curvebs/volume/"
	notesFormat = 1
	// notesTimeout bounds a call to the record store, so that its failure does not block IO on CurveBS.
	notesTimeout = time.Second
)

// notes is the record in which gateways store what CurveBS cannot store about a volume.
type notes struct {
	Format int              `json:"format"`
	ID     backend.VolumeID `json:"volume"`
	// Path finds the volume after a restart, as CurveBS has no call that takes an id.
	Path string `json:"path"`
	// Locked is the epoch at the MDS of an open that has locked Curve's client out and has not been closed, or 0.
	Locked uint64      `json:"locked,omitempty"`
	QoS    backend.QoS `json:"qos,omitzero"`
	// Pins counts the pins that the volume has had. Each has raised its sn.
	Pins uint64 `json:"pins,omitempty"`
	Pin  *pin   `json:"pin,omitempty"`
	// Snapshots are in the order of their sns. All but that of the Pin are bookmarks.
	Snapshots []snapshot `json:"snapshots,omitempty"`
}

func notesKey(id backend.VolumeID) string { return fmt.Sprint(notesPrefix, uint64(id)) }

func decodeNotes(r backend.Record) (n notes, _ error) {
	if len(r.Data) > backend.MaxRecordData || json.Unmarshal(r.Data, &n) != nil || n.Format != notesFormat || notesKey(n.ID) != r.Key {
		return notes{}, fmt.Errorf("%w: the record %s is damaged, or of a newer release: upgrade this program", backend.ErrNotSupported, r.Key)
	}
	return n, nil
}

// recordCopy is this client's copy of the records below a prefix, by key. It lacks those that cannot be decoded.
type recordCopy[T any] struct {
	follower *records.Follower

	mu    sync.RWMutex // guards known
	known map[string]T
}

func newRecordCopy[T any](store backend.RecordStore, prefix string, decode func(backend.Record) (T, error)) *recordCopy[T] {
	c := &recordCopy[T]{known: map[string]T{}}
	c.follower = records.Follow(records.FeedOf(store), prefix, func(changed []backend.Record) {
		c.mu.Lock()
		defer c.mu.Unlock()
		for _, r := range changed {
			delete(c.known, r.Key)
			if value, err := decode(r); err == nil {
				c.known[r.Key] = value
			}
		}
	})
	return c
}

func (c *recordCopy[T]) get(key string) T {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.known[key]
}

func (c *recordCopy[T]) all() []T {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return slices.Collect(maps.Values(c.known))
}

// notesOf returns the notes of a volume as they were last read. The caller must not change what they point to.
func (c *Cluster) notesOf(id backend.VolumeID) notes { return c.notes.get(notesKey(id)) }

// readRecords brings the copies of the records up to date. After an error they stay as they were.
func (c *Cluster) readRecords(ctx context.Context) error {
	err := c.notes.follower.Refresh(ctx)
	if err == nil {
		c.maintainPins()
		err = c.mirrors.follower.Refresh(ctx)
	}
	if err != nil {
		c.reread()
	}
	return err
}

// reread reads the records in the background, until that succeeds. Troubles reports it if that takes long.
func (c *Cluster) reread() {
	if !c.rereading.CompareAndSwap(nil, new(time.Now())) {
		return
	}
	c.life.start(func() {
		defer c.rereading.Store(nil)
		for c.readRecords(c.life.ctx) != nil && sleep(c.life.ctx, notesTimeout) == nil {
		}
	})
}

// tryReadRecords is readRecords for a caller that can continue with the old copies.
func (c *Cluster) tryReadRecords(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, notesTimeout)
	defer cancel()
	_ = c.readRecords(ctx)
}

var errNoNotes = errors.New("there is no record to delete")

// editNotes changes the notes of a volume, and deletes the record once it is empty. change may be called more than
// once.
func (c *Cluster) editNotes(ctx context.Context, f *file, change func(*notes) error) error {
	_, err := records.Update(ctx, c.opts.Records, notesKey(f.id), func(old backend.Record) (_ []byte, err error) {
		var n notes
		if old.Version != 0 {
			if n, err = decodeNotes(old); err != nil {
				return nil, err
			}
		}
		if err := change(&n); err != nil {
			return nil, err
		}
		if n.Locked == 0 && n.QoS == (backend.QoS{}) && n.Pins == 0 && n.Pin == nil && len(n.Snapshots) == 0 {
			if old.Version == 0 {
				return nil, errNoNotes
			}
			return nil, nil
		}
		n.Format, n.ID = notesFormat, f.id
		if f.path.Load() != nil {
			n.Path = *f.path.Load()
		}
		return json.Marshal(n)
	})
	if err != nil && !errors.Is(err, errNoNotes) {
		return err
	}
	return c.notes.follower.Refresh(ctx)
}

// tryEditNotes is editNotes for changes that may be lost. It ignores errors, because a volume must work while the
// record store is unreachable or full.
func (c *Cluster) tryEditNotes(ctx context.Context, f *file, change func(*notes)) {
	ctx, cancel := context.WithTimeout(ctx, notesTimeout)
	defer cancel()
	_ = c.editNotes(ctx, f, func(n *notes) error {
		change(n)
		return nil
	})
}

// fileOf returns the volume with an id, or ErrNotFound. It finds a volume that this process has not seen yet by the
// path in its notes.
func (m *meta) fileOf(ctx context.Context, id backend.VolumeID) (*file, error) {
	if f, err := m.files.get(id); err == nil {
		return f, nil
	}
	if err := m.readRecords(ctx); err != nil {
		return nil, err
	}
	if path := m.notesOf(id).Path; path != "" {
		if _, _, err := m.lookUp(ctx, path); isUnanswered(err) && !errors.Is(err, backend.ErrDenied) {
			return nil, err
		}
	}
	return m.files.get(id)
}
