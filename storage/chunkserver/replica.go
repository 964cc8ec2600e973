package chunkserver

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset"
)

// replica is what the server needs of a *copyset.Replica.
type replica interface {
	backend.Layers
	Submit(op *backend.Op)
	Try(op *backend.Op) bool
	Confirm(ctx context.Context) error
	Extents(ctx context.Context, vol backend.VolumeID, chunk backend.ChunkRef, off, length int64, dst []backend.Extent) ([]backend.Extent, error)
	Usage(ctx context.Context, chunks []backend.ChunkRef) (int64, error)
	Delete(ctx context.Context, vol backend.VolumeID, chunks []backend.ChunkRef) error
	DeleteBefore(ctx context.Context, vol backend.VolumeID, epoch backend.Epoch, chunks []backend.ChunkRef) error
	List(after, upTo backend.ChunkID, n int) (chunks []backend.OwnedChunk, more bool, err error)
	FindDeleted(ctx context.Context, ids []backend.VolumeID) ([]backend.VolumeID, error)
	FenceChunks(ctx context.Context, chunks []backend.ChunkID, together bool) error
	FindFenced(ctx context.Context, chunks []backend.ChunkID) ([]backend.ChunkID, error)
	Export(ctx context.Context, req copyset.ExportRequest, emit func(copyset.Block) error) (copyset.ExportInfo, error)
	ListChanges(ctx context.Context, req copyset.ChangesRequest) (copyset.Changes, error)
	ChunkIDs() []backend.ChunkID
	Status() backend.ReplicaStatus
	History() (copyset.History, error)
	LeaderHistory(ctx context.Context) (copyset.History, error)
	Alone() bool
	TransferLeadership(ctx context.Context, to backend.ServerID) error
	Reconcile(ctx context.Context, want, rebuild []backend.ServerID) (done bool, err error)
	Snapshot() error
	Scrub(ctx context.Context, pace func(bytes int64) error) (copyset.ScrubResult, error)
	Compare(ctx context.Context, pace func(bytes int64) error) (copyset.ScrubResult, error)
	Digest(ctx context.Context, tag, minApplied uint64) ([]uint32, error)
	Mend(ctx context.Context, req copyset.MendRequest) error
	Versions(ctx context.Context) (map[backend.VolumeID]uint32, error)
	Step(ctx context.Context, step backend.SnapshotStep) error
	Revert(ctx context.Context, r backend.Revert) error
	Adopt(ctx context.Context, snapshot backend.VolumeID, serial *uint64) (has bool, now uint64, err error)
	Graft(ctx context.Context, g backend.Graft) error
	Full(full bool)
	FreeAhead(leader backend.ServerID)
	Close() error
}

var _ replica = (*copyset.Replica)(nil)

// replicaSet has the replicas that serve. Lookups need no lock.
type replicaSet struct {
	mu  sync.Mutex // held while all is replaced by a changed copy
	all atomic.Pointer[map[backend.CopysetID]served]
}

// served is a replica that serves. ops counts the operations of clients, and nearOps those on local streams.
type served struct {
	replica
	ops, nearOps *atomic.Int64
}

func newReplicaSet() *replicaSet {
	s := &replicaSet{}
	s.all.Store(&map[backend.CopysetID]served{})
	return s
}

// get returns a copyset's replica, nil if there is none.
func (s *replicaSet) get(id backend.CopysetID) replica { return (*s.all.Load())[id].replica }

// use is get for an operation of a client.
func (s *replicaSet) use(id backend.CopysetID, near bool) replica {
	one := (*s.all.Load())[id]
	if one.replica == nil {
		return nil
	}
	one.ops.Add(1)
	if near {
		one.nearOps.Add(1)
	}
	return one.replica
}

// operations returns how many operations of clients each replica has had, and how many of them were near.
func (s *replicaSet) operations() (all, near map[backend.CopysetID]int64) {
	all, near = map[backend.CopysetID]int64{}, map[backend.CopysetID]int64{}
	for id, one := range *s.all.Load() {
		all[id], near[id] = one.ops.Load(), one.nearOps.Load()
	}
	return all, near
}

// find is get with an error if there is none.
func (s *replicaSet) find(id backend.CopysetID) (replica, error) {
	if r := s.get(id); r != nil {
		return r, nil
	}
	return nil, fmt.Errorf("%w: %v", backend.ErrNoCopyset, id)
}

// set adds a replica, or removes it if r is nil.
func (s *replicaSet) set(id backend.CopysetID, r replica) {
	s.mu.Lock()
	defer s.mu.Unlock()
	next := maps.Clone(*s.all.Load())
	if r == nil {
		delete(next, id)
	} else {
		next[id] = served{r, new(atomic.Int64), new(atomic.Int64)}
	}
	s.all.Store(&next)
}

// each yields the replicas in the order of their copysets.
func (s *replicaSet) each(yield func(backend.CopysetID, replica) bool) {
	for _, id := range s.ids() {
		if r := s.get(id); r != nil && !yield(id, r) {
			return
		}
	}
}

// ids lists the copysets in order.
func (s *replicaSet) ids() []backend.CopysetID {
	return slices.Sorted(maps.Keys(*s.all.Load()))
}
