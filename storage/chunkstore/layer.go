package chunkstore

import (
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
)

// layers serves volumes that have snapshots. It knows their versions and the stack of each chunk, picks the
// layers that an operation reads or changes (view.go), and merges layers (merge.go). Lock a stack before its layers.
type layers struct {
	*common
	index    *index
	manifest *manifest
	volumes  *volumes
	tables   *tableCache
	syncer   *syncer
	cache    *chunkCache
	writer   *writer

	// versions is replaced as a whole, with publishing held.
	versions   atomic.Pointer[versions]
	publishing fastMutex
	stacks     stacks
	// merging is held to merge layers and to delete chunks, because a concurrent merge would recreate a deleted chunk.
	merging fastMutex
	// shortcutBytes is the memory of all shortcuts.
	shortcutBytes atomic.Int64
}

var errSnapshot = fmt.Errorf("a snapshot is %w", backend.ErrReadOnly)

// lockTop returns the version of the layer that takes changes, with the stack's mu held shared. If a snapshot or a link
// depends on the newest layer, lockTop first adds a new one.
func (l *layers) lockTop(st *stack, volume backend.VolumeID) (top uint32) {
	for {
		st.mu.rLock()
		// Under the lock, so that SetVersions can wait for this change.
		if !l.versionsOf(volume).isImmutable(st.top()) {
			return st.top()
		}
		st.mu.RUnlock()
		st.mu.Lock()
		if v := l.versionsOf(volume); v.isImmutable(st.top()) {
			l.setLayers(st, append(slices.Clip(st.layers), v.Head))
		}
		st.mu.Unlock()
	}
}

// change applies a change to a volume that has versions. Like writer.apply, it returns the layer that it changed, or
// nil if there is none.
func (l *layers) change(op *backend.Op) (*chunk, error) {
	volume, snapshot := op.Volume.Split()
	if snapshot != 0 {
		return nil, errSnapshot
	}
	frees := op.Kind != backend.OpWrite && !op.Flags.Has(backend.FlagNoHole)
	if op.Len == 0 || frees && !op.Flags.Has(backend.FlagFUA) && !l.versionsOf(volume).Clone && l.blank(op.Chunk.ID) {
		return nil, l.volumes.get(volume).admit(op.Epoch)
	}
	st := l.stacks.use(op.Chunk.ID, op.Volume)
	top := l.lockTop(st, volume)
	defer st.mu.RUnlock()
	all := l.viewOf(st, op.Chunk, volume)
	in := *op
	in.Chunk = all.layer(top)
	in.Volume = volume
	if frees {
		return l.freeInView(&in, all)
	}
	var err error
	c := l.writeToSink(in, all)
	if c == nil {
		c, err = l.changeLayer(&in, all.below())
	}
	if err == nil && l.tables.overLimit() {
		err = l.syncer.flushNow(c) // the table of a layer with new blocks cannot be evicted
	}
	return c, err
}

// sinkOf returns the "sink": the second newest layer, if no snapshot depends on it any more and op writes whole blocks.
// That layer is about to be merged with the newest one. Blocks that the newest layer lacks are written straight to the
// sink, or else clients could add to the newest layer faster than the merge copies it. Caller holds the stack's mu.
func (l *layers) sinkOf(st *stack, op *backend.Op) (sink uint32, some bool) {
	if len(st.layers) < 2 || st.mergingUp || op.Kind != backend.OpWrite || op.Off%blockSize != 0 || op.Len%blockSize != 0 {
		return 0, false
	}
	sink = st.layers[len(st.layers)-2]
	if l.versionsOf(op.Volume).isImmutable(sink) && !l.opts.planted.has(sinkShown) {
		return 0, false
	}
	chunk, _ := splitLayerID(op.Chunk.ID)
	_, some = l.index.age(layerID(chunk, sink))
	return sink, some
}

// writeToSink tries to apply a write to the sink (see sinkOf), and returns that layer. It returns nil if that is not
// possible or fails; the caller then writes to the newest layer.
func (l *layers) writeToSink(op backend.Op, all view) *chunk {
	sink, some := l.sinkOf(all.stack, &op)
	if !some {
		return nil
	}
	top, _ := l.lockLayer(all, all.stack.top(), mayWait)
	if top == nil {
		return nil
	}
	hides := top.anyData(op.Off, op.Len)
	top.mu.RUnlock()
	if hides {
		return nil
	}
	op.Chunk = all.layer(sink)
	if c, err := l.changeLayer(&op, all.below().below()); err == nil {
		return c
	}
	return nil
}

// freeInView frees a range. If the whole range reads as a hole already, it changes nothing, except in a clone, where
// the freed blocks must hide the source.
func (l *layers) freeInView(op *backend.Op, all view) (*chunk, error) {
	whole := op.Len == op.Chunk.Size
	clone := l.versionsOf(op.Volume).Clone
	shown, err := l.showsData(all, op.Off, op.Len)
	switch {
	case isDamage(err) && whole:
		// Freeing the chunk ends the damage, also that of the newest layer's file.
		if err := l.volumes.get(op.Volume).admit(op.Epoch); err != nil {
			return nil, err
		}
		if err := l.cache.removeFiles([]backend.ChunkRef{op.Chunk}); err != nil {
			return nil, err
		}
	case err != nil:
		return nil, err
	case !shown && !clone:
		if err := l.volumes.get(op.Volume).admit(op.Epoch); err != nil || !op.Flags.Has(backend.FlagFUA) {
			return nil, err
		}
		return nil, l.flushLayers(all) // the range may be a hole because of a trim that is not durable yet
	}
	if whole && !clone && !l.anyFile(all.below()) {
		// A lower layer may have been removed recently. Make that durable first, or a crash could bring it back while
		// the layer that hid it is gone.
		if err := l.flushLayers(all.below()); err != nil {
			return nil, err
		}
		return l.writer.freeChunk(op)
	}
	return l.changeLayer(op, all.below())
}

func (l *layers) showsData(v view, off, length int64) (bool, error) {
	for length > 0 {
		c, n, err := l.find(v, off, length, mayWait)
		if c != nil {
			c.mu.RUnlock()
		}
		if c != nil || err != nil {
			return c != nil, err
		}
		off, length = off+n, length-n
	}
	return false, nil
}

// anyFile says whether one of the layers has a file.
func (l *layers) anyFile(v view) bool {
	for _, version := range v.layers {
		if _, has := l.index.age(layerID(v.chunk.ID, version)); has {
			return true
		}
	}
	return false
}

// flushLayers makes all layers of the view durable, and also the removal of layers that are no longer in the stack.
func (l *layers) flushLayers(v view) error {
	for _, version := range v.layers {
		if c, _ := l.index.lookup(layerID(v.chunk.ID, version)); c != nil {
			if err := l.syncer.flushNow(c); err != nil {
				return err
			}
		}
	}
	return l.cache.syncRemovals([]backend.ChunkRef{v.chunk})
}

// changeLayer applies a change to the layer op.Chunk. below is the view of the layers under it, from which it copies
// the blocks that the change covers only in part.
func (l *layers) changeLayer(op *backend.Op, below view) (*chunk, error) {
	parts, err := l.inheritedParts(op, below)
	if err != nil {
		return nil, err
	}
	defer parts.release()
	c, err := l.writer.lockForChange(op)
	if err != nil {
		return nil, err
	}
	defer c.mu.Unlock()
	below.stack.unlearn(op)
	for i, buf := range parts.content {
		if buf == nil || c.table.entry(parts.block[i]) != 0 {
			continue
		}
		if err := l.writer.write(c, buf[:], int64(parts.block[i])*blockSize, mayWait); err != nil {
			return nil, err
		}
	}
	if op.Kind == backend.OpWrite {
		err = l.writer.write(c, op.Data, op.Off, mayWait)
	} else {
		err = l.writer.zero(c, op.Off, op.Len, op.Flags.Has(backend.FlagNoHole))
	}
	return c, err
}

// blockParts are the first and the last block of a change, if it covers them in part and the layer
// inherits them. Their content is copied into the layer before the change.
type blockParts struct {
	block   [2]int
	content [2]*blockBuf // nil for none, and for zeros
}

func (p *blockParts) release() {
	for _, buf := range p.content {
		if buf != nil {
			blockBufs.Put(buf)
		}
	}
}

// partBlocks returns the blocks that a range covers in part, -1 for none.
func partBlocks(off, length int64) [2]int {
	end := off + length
	first, last := int(off/blockSize), int((end-1)/blockSize)
	parts := [2]int{-1, -1}
	if off%blockSize != 0 || first == last && end%blockSize != 0 {
		parts[0] = first
	}
	if first != last && end%blockSize != 0 {
		parts[1] = last
	}
	return parts
}

func (l *layers) inheritedParts(op *backend.Op, below view) (p blockParts, err error) {
	p.block = partBlocks(op.Off, op.Len)
	for i, block := range p.block {
		if block < 0 || len(below.layers) == 0 || l.opts.planted.has(skipInherited) {
			continue
		}
		// Only a change can give the layer this block, and the changes of a chunk run one at a time. So the answer
		// stays valid after the lock is released.
		has := inherited
		c, err := l.cache.lockForRead(op.Chunk, op.Volume, 0, op.Chunk.Size)
		if c != nil {
			has, _ = c.contentAt(int64(block)*blockSize, blockSize)
			c.mu.RUnlock()
		}
		if err != nil || has != inherited {
			if err != nil {
				p.release()
				return blockParts{}, err
			}
			continue
		}
		buf := blockBufs.Get().(*blockBuf)
		hole, err := l.readView(below, buf[:], int64(block)*blockSize, mayWait)
		if err != nil || hole {
			blockBufs.Put(buf)
		} else {
			p.content[i] = buf
		}
		if err != nil {
			p.release()
			return blockParts{}, err
		}
	}
	return p, nil
}

// inheritsPart says whether c inherits a block that a change covers in part. Caller holds mu.
func (c *chunk) inheritsPart(op *backend.Op) bool {
	for _, block := range partBlocks(op.Off, op.Len) {
		if block >= 0 && c.table.entry(block) == 0 {
			return true
		}
	}
	return false
}
