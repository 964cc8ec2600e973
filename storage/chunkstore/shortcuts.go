package chunkstore

import (
	"math"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// shortcutLayers is the number of layers from which a stack gets shortcuts.
	shortcutLayers = 4
	// shortcutShare limits the memory of all shortcuts to Options.TableMemory/shortcutShare, in addition to the tables.
	shortcutShare = 2
)

// shortcuts caches for each block how many layers a read can skip, because locking every layer of a tall stack is slow.
// Layers are added to the cache ("learnt") from the newest downwards, as reads pass them. The cache is dropped when a
// layer is added or removed. A merge may give a skipped layer the block, but only with the content that the read finds
// further down anyway.
type shortcuts struct {
	mu sync.RWMutex // guards all below; locked after a layer's mu
	// known is how many layers were learnt, from the newest downwards.
	known uint8
	// lacking has for each block a lower bound on how many of the newest layers lack it. Invariant: lacking[block] <=
	// known.
	lacking []uint8
}

// skip returns the index of the first layer from i downwards that may have the block at off. length is for how many of
// the n bytes the skipped layers have nothing. learn says that the returned layer is the next one to add to the cache.
// Caller holds the stack's mu.
func (st *stack) skip(i int, off, n int64) (next int, length int64, learn bool) {
	first := len(st.layers) - 1
	if len(st.layers) < shortcutLayers {
		return i, n, false
	}
	x := &st.shortcuts
	x.mu.RLock()
	defer x.mu.RUnlock()
	if block, last := blocksOf(off, n); last < len(x.lacking) && first-int(x.lacking[block]) < i {
		lacking := x.lacking[block]
		for block < last && x.lacking[block+1] >= lacking {
			block++
		}
		i, n = first-int(lacking), min(n, int64(block+1)*blockSize-off)
	}
	return i, n, i > 0 && i == first-int(x.known) && x.known < math.MaxUint8
}

// learn adds c, the layer at index i, to the shortcuts. Caller holds the mu of both.
func (l *layers) learn(st *stack, i int, c *chunk) {
	x := &st.shortcuts
	x.mu.Lock()
	defer x.mu.Unlock()
	if i != len(st.layers)-1-int(x.known) {
		return // another read was first
	}
	if x.lacking == nil {
		if l.shortcutBytes.Load() > l.opts.TableMemory/shortcutShare {
			return
		}
		x.lacking = make([]uint8, c.lay.blocks)
		l.shortcutBytes.Add(int64(len(x.lacking)))
	}
	for block, lacking := range x.lacking {
		if lacking == x.known && (c.state == stateAbsent || c.table.entry(block) == 0) {
			x.lacking[block]++
		}
	}
	x.known++
}

// unlearn invalidates the shortcuts for the blocks of a change. Caller holds the stack's mu, and the changed layer's mu
// exclusively, so that no read can learn that layer before the change is made.
func (st *stack) unlearn(op *backend.Op) {
	x := &st.shortcuts
	x.mu.Lock()
	defer x.mu.Unlock()
	if first, last := blocksOf(op.Off, op.Len); last < len(x.lacking) {
		clear(x.lacking[first : last+1])
	}
}

// setLayers replaces the layers of a stack. Caller holds its mu exclusively.
func (l *layers) setLayers(st *stack, layers []uint32) {
	if !slices.Equal(st.layers, layers) {
		st.layers = layers
		l.dropShortcuts(st)
	}
}

// forgetLayer removes a layer from the stack after its file was removed. Version 0 always stays in the stack. Caller
// holds the stack's mu exclusively.
func (l *layers) forgetLayer(st *stack, version uint32) {
	st.layers = slices.DeleteFunc(slices.Clone(st.layers), func(v uint32) bool { return v == version && v != 0 })
	l.dropShortcuts(st)
}

// dropShortcuts clears the cache of a stack. Caller holds the stack's mu exclusively.
func (l *layers) dropShortcuts(st *stack) {
	l.shortcutBytes.Add(-int64(len(st.shortcuts.lacking)))
	st.shortcuts = shortcuts{}
}
