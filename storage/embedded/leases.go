package embedded

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/storage/mds"
)

// memoryLeases keeps leases in memory when the metadata cannot be written, so that volumes can still be opened and
// read. That is safe: no other process writes to the directory, the chunk store learns every epoch, and the next
// process ends all leases anyway.
type memoryLeases struct {
	mu sync.Mutex // guards all below
	// cause is why the metadata cannot be written, nil if they can.
	cause error
	held  map[backend.VolumeID]memoryLease
}

type memoryLease struct {
	epoch backend.Epoch
	owner string // "" once it is closed
}

// reason returns why leases are kept in memory, nil if they are not.
func (l *memoryLeases) reason() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.cause
}

// enable keeps leases in memory from now on.
func (l *memoryLeases) enable(cause error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.cause == nil {
		l.cause, l.held = cause, make(map[backend.VolumeID]memoryLease)
	}
}

func (l *memoryLeases) open(v backend.VolumeInfo, owner string, mode backend.OpenMode) (backend.Lease, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := pairing.CheckWhole(v.State); err != nil {
		return backend.Lease{}, fmt.Errorf("open volume %q: %w", v.Name, err)
	}
	last := l.held[v.ID]
	if last.owner != "" && last.owner != owner && mode != backend.OpenTakeOver {
		return backend.Lease{}, fmt.Errorf("open volume %q: %w: open by %q: close it there first", v.Name, backend.ErrBusy, last.owner)
	}
	v.Epoch = max(v.Epoch, last.epoch) + 1
	l.held[v.ID] = memoryLease{v.Epoch, owner}
	return backend.Lease{Volume: v, Epoch: v.Epoch, Mode: mode}, nil
}

// has says whether there is a lease in memory with that epoch.
func (l *memoryLeases) has(id backend.VolumeID, epoch backend.Epoch) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.held[id].epoch == epoch && epoch != 0
}

// Renew implements backend.Meta.
func (m fencingMeta) Renew(ctx context.Context, opens []backend.Open) ([]backend.VolumeUpdate, error) {
	updates, err := m.MDS.Renew(ctx, opens)
	updates = slices.DeleteFunc(updates, func(u backend.VolumeUpdate) bool {
		_, snapshot := opens[u.Open].Volume.Split()
		return snapshot != 0 // it needs no lease
	})
	if m.b.leases.reason() == nil {
		return updates, err
	}
	for i, n := range updates {
		o := opens[n.Open]
		updates[i].Lost = n.Lost && !m.b.leases.has(o.Volume, o.Epoch)
	}
	return updates, err
}

func (l *memoryLeases) close(id backend.VolumeID, epoch backend.Epoch) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.held[id].epoch == epoch {
		l.held[id] = memoryLease{epoch: epoch}
	}
}

// metadataFailed says whether err means that this process can no longer write the metadata. Then
// leases are kept in memory from now on. A full disk does not count, as space can be freed.
func (b *Backend) metadataFailed(err error) bool {
	if b.dir == nil || !errors.Is(err, backend.ErrReadOnly) && !errors.Is(err, backend.ErrIO) {
		return false
	}
	b.CheckDisk()
	if b.ReadOnly() {
		err = fmt.Errorf("%w: %w", backend.ErrReadOnly, err) // err may be an ErrIO
	} else {
		b.troubles.Report(troubleMetadata, diskFails(err))
	}
	b.leases.enable(err)
	return true
}

// lease opens a volume in the metadata, or in memory if the metadata cannot be written.
func (b *Backend) lease(ctx context.Context, m *mds.MDS, name, owner string, mode backend.OpenMode) (backend.Lease, error) {
	if b.leases.reason() == nil {
		lease, err := m.OpenVolume(ctx, name, owner, mode)
		if err == nil || !b.metadataFailed(err) {
			return lease, err
		}
	}
	v, err := m.Volume(ctx, name)
	if err != nil {
		return backend.Lease{}, err
	}
	return b.leases.open(v, owner, mode)
}

// CloseVolume implements backend.Meta. If the metadata cannot be written, the lease ends with this
// process.
func (m fencingMeta) CloseVolume(ctx context.Context, id backend.VolumeID, epoch backend.Epoch) error {
	if _, snapshot := id.Split(); snapshot != 0 {
		m.b.snapshots.close(id)
		return nil
	}
	if m.b.leases.has(id, epoch) {
		m.b.leases.close(id, epoch)
		return nil
	}
	err := m.MDS.CloseVolume(ctx, id, epoch)
	if err != nil && m.b.metadataFailed(err) {
		return nil
	}
	return err
}

// AllocateSegment implements backend.Meta.
func (m fencingMeta) AllocateSegment(ctx context.Context, id backend.VolumeID, epoch backend.Epoch, index backend.SegmentIndex) (backend.Segment, error) {
	if _, snapshot := id.Split(); snapshot != 0 {
		return backend.Segment{}, fmt.Errorf("%v is %w", id, backend.ErrReadOnly)
	}
	if !m.b.leases.has(id, epoch) {
		return m.MDS.AllocateSegment(ctx, id, epoch, index)
	}
	segment, err := m.MDS.Segment(ctx, id, index)
	if errors.Is(err, backend.ErrNotFound) {
		err = fmt.Errorf("allocate segment %d of %s: %w", index, id, m.b.leases.reason())
	}
	return segment, err
}
