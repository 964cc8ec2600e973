package chunkstore

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
)

// A chunk of a volume with snapshots is a stack of layers: one for each version in which it was
// written. A layer is a chunk of its own, whose id also has the version. So it has a file, a table
// and a dirty mark like any other, and the layer of version 0 is the chunk as it is without
// snapshots.
//
// A layer above version 0 is an "upper" layer. In its table, an entry of 0 means that the block is inherited from the
// layers below. A freed block has the entry of a block of zeros, but no disk space, and so hides the layers below.

// layerShift is the position of the version in a layer's id. Chunk ids are below 1<<layerShift.
const layerShift = 40

func layerID(id backend.ChunkID, version uint32) backend.ChunkID {
	return id | backend.ChunkID(version)<<layerShift
}

func splitLayerID(id backend.ChunkID) (chunk backend.ChunkID, version uint32) {
	return id & (1<<layerShift - 1), uint32(id >> layerShift)
}

// blockRange is the smallest range that includes all blocks that were added. The zero value is empty.
type blockRange struct {
	some        bool
	first, last int
}

func (r *blockRange) add(block int) {
	if !r.some {
		*r = blockRange{some: true, first: block, last: block}
	}
	r.first, r.last = min(r.first, block), max(r.last, block)
}

// stack has the layers of a chunk. Lock it before any of them.
type stack struct {
	// mu is held shared while layers are read or changed, and exclusively to add or remove one.
	mu fastRWMutex
	// layers are the versions of the layers, in ascending order. A layer without a file is empty. Invariant: layers[0]
	// == 0.
	layers []uint32
	// mergingUp says that a layer is being merged into the one above it, so no write may go to a sink: see sinkOf.
	mergingUp bool
	shortcuts shortcuts
	// user is 1 plus the id of the volume under which stacks.used lists this stack, or 0 if it is not listed.
	user atomic.Uint64
}

// top returns the newest layer. Caller holds mu.
func (st *stack) top() uint32 { return st.layers[len(st.layers)-1] }

// stacks has the stack of each chunk that has upper layers, or has been accessed in a volume with versions.
type stacks struct {
	mu sync.RWMutex // guards the maps; locked after a stack's mu
	of map[backend.ChunkID]*stack
	// used has the stacks that operations of each volume may hold.
	used map[backend.VolumeID]map[*stack]struct{}
}

// use is get for an operation on a volume or on one of its snapshots. It lists the stack under that volume, so that
// SetVersions waits for the operations that hold the stack's lock.
func (x *stacks) use(id backend.ChunkID, view backend.VolumeID) *stack {
	st := x.get(id)
	volume, _ := view.Split()
	if st.user.Load() == uint64(volume)+1 {
		return st
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.used == nil {
		x.used = make(map[backend.VolumeID]map[*stack]struct{})
	}
	if x.used[volume] == nil {
		x.used[volume] = make(map[*stack]struct{})
	}
	x.used[volume][st] = struct{}{}
	st.user.Store(uint64(volume) + 1)
	return st
}

// get returns the stack of a chunk, and makes it if there is none.
func (x *stacks) get(id backend.ChunkID) *stack {
	if st := x.lookup(id); st != nil {
		return st
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.of == nil {
		x.of = make(map[backend.ChunkID]*stack)
	}
	st := x.of[id]
	if st == nil {
		st = &stack{layers: []uint32{0}}
		x.of[id] = st
	}
	return st
}

// lookup returns nil for a chunk without a stack.
func (x *stacks) lookup(id backend.ChunkID) *stack {
	x.mu.RLock()
	defer x.mu.RUnlock()
	return x.of[id]
}

// among returns the existing stacks of the given chunks.
func (x *stacks) among(chunks []backend.ChunkRef) (found []*stack) {
	x.mu.RLock()
	defer x.mu.RUnlock()
	for _, ref := range chunks {
		if st := x.of[ref.ID]; st != nil {
			found = append(found, st)
		}
	}
	return found
}

// foundFile notes a file that Open has found.
func (l *layers) foundFile(file backend.ChunkID) {
	id, version := splitLayerID(file)
	if version == 0 || !l.opts.Layers {
		return
	}
	st := l.stacks.get(id)
	if i, known := slices.BinarySearch(st.layers, version); !known {
		st.layers = slices.Insert(st.layers, i, version)
	}
}

// remove forgets a chunk that is deleted.
func (x *stacks) remove(id backend.ChunkID) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if st := x.of[id]; st != nil {
		volume := backend.VolumeID(st.user.Load() - 1)
		delete(x.used[volume], st)
		if len(x.used[volume]) == 0 {
			delete(x.used, volume)
		}
	}
	delete(x.of, id)
}

// blank reports whether a chunk has no layer at all. Reads of such a chunk create no stack for it.
func (l *layers) blank(id backend.ChunkID) bool {
	// The order of the two tests matters: a merge may remove the file of version 0, but only from a chunk that has a
	// stack.
	return !l.index.knows(id) && l.stacks.lookup(id) == nil
}

// appendFiles appends all layers of a chunk.
func (l *layers) appendFiles(files []backend.ChunkRef, ref backend.ChunkRef) []backend.ChunkRef {
	st := l.stacks.lookup(ref.ID)
	if st == nil {
		return append(files, ref)
	}
	st.mu.rLock()
	defer st.mu.RUnlock()
	v := view{chunk: ref}
	for _, version := range st.layers {
		files = append(files, v.layer(version))
	}
	return files
}

// usedBy returns the stacks that operations of a volume may hold.
func (x *stacks) usedBy(volume backend.VolumeID) []*stack {
	x.mu.RLock()
	defer x.mu.RUnlock()
	return slices.Collect(maps.Keys(x.used[volume]))
}
