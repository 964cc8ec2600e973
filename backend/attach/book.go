package attach

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// Book reads and changes the lists of Writers for one gateway. There is a list for each volume, each volume name and
// each unit number of a target. A list is stored as a record, which exists only while the list is not empty. Changes
// are saved in the background, so that clients can go on while the MDS is away. The methods may be called concurrently.
type Book struct {
	records backend.RecordStore
	gateway string
	log     *slog.Logger
	life    context.Context
	stop    context.CancelFunc
	saving  waits.Group

	mu sync.Mutex // guards unsaved
	// unsaved has the changes of each list that are not saved yet, oldest first. Invariant: a list has an entry exactly
	// while a saveAll goroutine runs for it.
	unsaved map[string][]change
}

type change struct {
	wanted context.Context
	apply  func(Writers) Writers
	saved  chan error
}

// NewBook returns the book of the gateway with that name. Close must follow.
func NewBook(store backend.RecordStore, gateway string, log *slog.Logger) *Book {
	b := &Book{records: store, gateway: gateway, log: log, unsaved: map[string][]change{}}
	b.life, b.stop = context.WithCancel(context.Background())
	return b
}

// Close stops saving, and drops the changes that are not saved yet.
func (b *Book) Close() {
	b.saving.End(b.stop)
	b.saving.Wait()
}

// writersKey returns the record key of a list. It hashes the name, which may be too long for a key.
func writersKey(name string) string { return fmt.Sprintf("writers/%x", sha256.Sum256([]byte(name))) }

// Read returns the list of a name, with the changes that are not saved yet.
func (b *Book) Read(ctx context.Context, name string) (Writers, error) {
	changes := b.unsavedOf(name)
	stored, err := b.records.Record(ctx, writersKey(name))
	if err != nil && !errors.Is(err, backend.ErrNotFound) && !errors.Is(err, backend.ErrNotSupported) {
		return nil, fmt.Errorf("look up the writers of %q: %w", name, err)
	}
	return b.changed(stored, changes), nil
}

func (b *Book) unsavedOf(name string) []change {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.unsaved[name])
}

// changed returns a stored list with the changes applied. It drops the writers that were local processes of this
// gateway and have exited.
func (b *Book) changed(stored backend.Record, changes []change) Writers {
	list := decodeWriters(stored.Data)
	for _, c := range changes {
		if c.wanted.Err() == nil {
			list = c.apply(list)
		}
	}
	return list.Without(func(e Listed) bool { return e.Gateway == b.gateway && e.Process.PID != 0 && !e.Process.Alive() })
}

// Change applies a change to the named list in the background, after all earlier changes. It retries until the MDS
// answers, and skips the change once the context wanted has ended. apply must be idempotent: it may be called several
// times, also on its own result. The returned channel receives the outcome.
func (b *Book) Change(wanted context.Context, name string, apply func(Writers) Writers) <-chan error {
	c := change{wanted, apply, make(chan error, 1)}
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.unsaved[name]) == 0 && !b.saving.Start(b.life, func() { b.saveAll(name) }) {
		c.saved <- backend.ErrClosed
	} else {
		b.unsaved[name] = append(b.unsaved[name], c)
	}
	return c.saved
}

func (b *Book) saveAll(name string) {
	for more := true; more; {
		var changes []change
		err := Retry(b.life, nil, func() error {
			changes = b.unsavedOf(name)
			return b.save(name, changes)
		}, Unanswered)
		if err != nil {
			b.log.Warn("a list of writers cannot be saved", "name", name, "error", err)
		}
		b.mu.Lock()
		b.unsaved[name] = b.unsaved[name][len(changes):]
		more = len(b.unsaved[name]) > 0
		if !more {
			delete(b.unsaved, name)
		}
		b.mu.Unlock()
		for _, c := range changes {
			c.saved <- err
		}
	}
}

// saveTimeout bounds one attempt to save a list.
const saveTimeout = 10 * time.Second

func (b *Book) save(name string, changes []change) error {
	ctx, cancel := context.WithTimeout(b.life, saveTimeout)
	defer cancel()
	err := editRecord(ctx, b.records, writersKey(name), func(old backend.Record) []byte { return b.changed(old, changes).encode() })
	if errors.Is(err, backend.ErrNotSupported) { // a program on CurveBS may have no record store
		return nil
	}
	return err
}

// editRecord replaces a record, or deletes it if change returns nil.
func editRecord(ctx context.Context, store backend.RecordStore, key string, change func(old backend.Record) []byte) error {
	errNone := errors.New("there is no record to delete")
	busy := fmt.Errorf("%w: other gateways keep changing record %q", backend.ErrUnreachable, key)
	_, err := records.Edit(ctx, store, key, busy, func(old backend.Record) ([]byte, error) {
		data := change(old)
		if data == nil && old.Version == 0 {
			return nil, errNone
		}
		return data, nil
	})
	if errors.Is(err, errNone) {
		return nil
	}
	return err
}
