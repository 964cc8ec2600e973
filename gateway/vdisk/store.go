package vdisk

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
)

// Options of a Store. The zero value works.
type Options struct {
	// Owner names this program to others that want its volumes. The default is new for each Store, so after a
	// crash the leases must expire first. A program with a fixed Owner gets its volumes back at once, but no two
	// Stores may use the same one at a time.
	Owner string
	// TakeOver opens volumes that another owner has open, which loses them.
	TakeOver bool
	// Deadline is how long IO waits for a cluster before it fails with backend.ErrIO; 0 for ever.
	Deadline time.Duration
	// StoreKey is the --store-key of a data directory with encrypted volumes; "" for the program's default.
	StoreKey string
	// Log is nil for none.
	Log *slog.Logger
}

func (o Options) withDefaults() Options {
	if o.Owner == "" {
		host, _ := os.Hostname() // only for people to read
		o.Owner = fmt.Sprintf("vdisk %s pid %d %.8s", host, os.Getpid(), rand.Text())
	}
	o.Log = cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	return o
}

// Store is a place with volumes. All methods may be called concurrently.
type Store struct {
	gateway *gateway.Gateway
	// closeBackend is called last.
	closeBackend func() error

	// life is held shared by the calls that use the backend.
	life   sync.RWMutex
	closed bool

	mu    sync.Mutex // guards disks
	disks map[*Disk]struct{}
}

// New returns a Store on any backend. The caller closes meta and chunks, after the Store.
func New(meta backend.Meta, chunks backend.Chunks, o Options) *Store {
	return newStore(meta, chunks, o.withDefaults(), func() error { return nil })
}

func newStore(meta backend.Meta, chunks backend.Chunks, o Options, closeBackend func() error) *Store {
	g := gateway.New(meta, chunks, gateway.Options{Owner: o.Owner, TakeOver: o.TakeOver, Deadline: o.Deadline, Logger: o.Log})
	return &Store{gateway: g, closeBackend: closeBackend, disks: make(map[*Disk]struct{})}
}

var errStoreClosed = fmt.Errorf("store: %w", backend.ErrClosed)

// Create creates a thin volume of size bytes, which reads as zeros. backend.ErrExists, backend.ErrInvalid.
func (s *Store) Create(ctx context.Context, name string, size int64) error {
	s.life.RLock()
	defer s.life.RUnlock()
	if s.closed {
		return errStoreClosed
	}
	_, err := s.gateway.CreateVolume(ctx, backend.VolumeSpec{Name: name, Size: size})
	return err
}

// Open opens a volume for reading and writing, under a lease that lasts until its last Disk is closed. The
// Disks of one volume in one Store see each other's writes. ctx bounds only the open. backend.ErrNotFound;
// backend.ErrBusy if another owner has it open.
func (s *Store) Open(ctx context.Context, name string) (*Disk, error) {
	return s.open(ctx, name, s.gateway.Open, false)
}

// OpenReadOnly opens a volume, or a snapshot named VOLUME@SNAPSHOT, for reading. On a cluster it takes no
// lease, so it neither fences a writer nor keeps one out. A read sees every acknowledged write.
// backend.ErrNotFound.
func (s *Store) OpenReadOnly(ctx context.Context, name string) (*Disk, error) {
	return s.open(ctx, name, s.gateway.OpenToRead, true)
}

func (s *Store) open(ctx context.Context, name string, open func(context.Context, string) (*gateway.Handle, error), readOnly bool) (*Disk, error) {
	s.life.RLock()
	defer s.life.RUnlock()
	if s.closed {
		return nil, errStoreClosed
	}
	handle, err := open(ctx, name)
	if err != nil {
		return nil, err
	}
	info := handle.Info()
	d := &Disk{store: s, name: info.Name, readOnly: readOnly || info.ReadOnly, handle: handle}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.disks[d] = struct{}{}
	return d, nil
}

func (s *Store) forget(d *Disk) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.disks, d)
}

// Close closes the Disks that are still open, and then the Store. It may be repeated.
func (s *Store) Close() error {
	s.life.Lock()
	defer s.life.Unlock()
	if s.closed {
		return nil
	}
	s.closed = true
	s.mu.Lock()
	disks := slices.Collect(maps.Keys(s.disks))
	s.mu.Unlock()
	var errs []error
	for _, d := range disks {
		errs = append(errs, d.Close())
	}
	return errors.Join(append(errs, s.gateway.Close(context.Background()), s.closeBackend())...)
}
