package chunkstore

import (
	"math"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// shortcutLayers is the height from which a stack gets shortcuts.
	shortcutLayers = 4
	// shortcutShare: they may take this part of Options.TableMemory in addition.
	shortcutShare = 2
)

// shortcuts spare reads the layers that lack a block. They are learnt from the layers that reads come by, and
// dropped when a layer comes or goes. A merge may give a skipped layer the block, but only with the content
// that shows anyway.
type shortcuts struct {
	mu sync.RWMutex // guards all below; locked after a layer's mu
	// known is how many layers were learnt, from the newest downwards.
	known uint8
	// lacking has for each block how many of these lack it at least, before one has it.
	lacking []uint8
}

// skip returns the index of the first layer from i downwards that may have the block at off, and for how many
// of n bytes those in between have nothing. learn says that this layer is the next to learn. Caller holds mu.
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

// unlearn has reads look for the blocks of a change in all layers. Caller holds mu, and that of the layer that
// changes exclusively: so that one is not learnt in between.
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

// forgetLayer follows the removal of a layer's file. Version 0 stays among the layers. Caller holds the stack's mu exclusively.
func (l *layers) forgetLayer(st *stack, version uint32) {
	st.layers = slices.DeleteFunc(slices.Clone(st.layers), func(v uint32) bool { return v == version && v != 0 })
	l.dropShortcuts(st)
}

// dropShortcuts forgets all that was learnt. Caller holds the stack's mu exclusively.
func (l *layers) dropShortcuts(st *stack) {
	l.shortcutBytes.Add(-int64(len(st.shortcuts.lacking)))
	st.shortcuts = shortcuts{}
}
