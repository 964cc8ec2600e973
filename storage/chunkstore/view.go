package chunkstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// view is a chunk as the volume or one of its snapshots sees it through the layers. It is valid only while the stack's
// mu is held.
type view struct {
	chunk  backend.ChunkRef
	volume backend.VolumeID
	// layers is a prefix of stack.layers. The view includes those for which versions.reaches(upTo, layer) is true.
	layers   []uint32
	stack    *stack
	versions *Versions
	upTo     uint32
}

// viewOf returns what a volume or a snapshot shows of a chunk. Caller holds the stack's mu.
func (l *layers) viewOf(st *stack, ref backend.ChunkRef, id backend.VolumeID) view {
	volume, snapshot := id.Split()
	v := view{chunk: ref, volume: volume, layers: st.layers, stack: st, versions: l.versionsOf(id), upTo: cmp.Or(snapshot, present)}
	for v.layers[len(v.layers)-1] > v.upTo {
		v.layers = v.layers[:len(v.layers)-1]
	}
	return v
}

// below is the view without its newest layer.
func (v view) below() view {
	v.layers = v.layers[:len(v.layers)-1]
	return v
}

// layer refers to one layer of the chunk.
func (v view) layer(version uint32) backend.ChunkRef {
	ref := v.chunk
	ref.ID = layerID(ref.ID, version)
	return ref
}

// content is what a layer has of a block.
type content uint8

const (
	inherited content = iota // the block comes from the layers below
	zeroed
	data
)

// contentOf returns what a table entry of c means. Caller holds mu.
func (c *chunk) contentOf(block int) content {
	switch entry := c.table.entry(block); {
	case entry == 0:
		return inherited
	case entry == zeroBlockSum && c.upper:
		return zeroed
	}
	return data
}

// contentAt returns what c has at off, and for how many of the next n bytes it has the same. Caller holds mu.
func (c *chunk) contentAt(off, n int64) (content, int64) {
	if c.state == stateAbsent {
		return inherited, n
	}
	block, last := int(off/blockSize), int((off+n-1)/blockSize)
	has := c.contentOf(block)
	for block < last && c.contentOf(block+1) == has {
		block++
	}
	return has, min(n, int64(block+1)*blockSize-off)
}

// find returns the layer that has the view's data at off, with its mu held shared, and for how many of the next n bytes
// that layer is the right one. It returns a nil layer for a range that reads as a hole.
func (l *layers) find(v view, off, n int64, how access) (*chunk, int64, error) {
	for i := len(v.layers) - 1; i >= 0; i-- {
		var learn bool
		i, n, learn = v.stack.skip(i, off, n)
		// A layer that a link skips is looked at only for the shortcuts, which all views share.
		skipped := !v.versions.reaches(v.upTo, v.layers[i])
		if skipped && !learn {
			continue
		}
		c, err := l.lockLayer(v, v.layers[i], how)
		if err != nil && (!skipped || errors.Is(err, disk.ErrWouldBlock)) {
			return nil, 0, err
		}
		if c == nil {
			continue
		}
		if learn {
			l.learn(v.stack, i, c)
		}
		if skipped {
			c.mu.RUnlock()
			continue
		}
		var has content
		has, n = c.contentAt(off, n)
		if has == data {
			return c, n, nil
		}
		c.mu.RUnlock()
		if has == zeroed {
			break
		}
	}
	return nil, n, nil
}

// lockLayer returns a layer with mu held shared, or nil if it has no file.
func (l *layers) lockLayer(v view, version uint32, how access) (*chunk, error) {
	if how == mayWait {
		return l.cache.lockForRead(v.layer(version), v.volume, 0, v.chunk.Size)
	}
	c, hasFile := l.index.lookup(layerID(v.chunk.ID, version))
	if c == nil && !hasFile {
		return nil, nil
	}
	if c == nil || !l.cache.tryLockForRead(c) {
		return nil, disk.ErrWouldBlock
	}
	if c.unchecked.n > 0 {
		c.mu.RUnlock()
		return nil, disk.ErrWouldBlock
	}
	c.touch()
	if err := c.checkOwner(v.layer(version), v.volume); err != nil {
		c.mu.RUnlock()
		return nil, err
	}
	return c, nil
}

// readView fills p from the view. It reports whether the whole range is a hole.
func (l *layers) readView(v view, p []byte, off int64, how access) (hole bool, err error) {
	if Gathers(off, int64(len(p))) {
		if hole, done := l.gatherView(v, p, off, how); done {
			return hole, nil
		} else if how == noWait {
			return false, disk.ErrWouldBlock
		}
	}
	hole = true
	for len(p) > 0 {
		c, n, err := l.find(v, off, int64(len(p)), how)
		if err != nil {
			return false, err
		}
		if c == nil {
			clear(p[:n])
		} else {
			hole = false
			_, err = c.read(p[:n], off, how)
			c.mu.RUnlock()
		}
		if err != nil {
			return false, err
		}
		p, off = p[n:], off+n
	}
	return hole, nil
}

// read serves a read of a volume that has versions.
func (l *layers) read(op *backend.Op) (err error) {
	op.Hole = false
	if err := l.admitRead(op); err != nil || l.readBlank(op) {
		return err
	}
	st := l.stacks.use(op.Chunk.ID, op.Volume)
	st.mu.rLock()
	defer st.mu.RUnlock()
	op.Hole, err = l.readView(l.viewOf(st, op.Chunk, op.Volume), op.Data, op.Off, mayWait)
	return err
}

// readBlank serves a read if its chunk is blank.
func (l *layers) readBlank(op *backend.Op) bool {
	op.Hole = l.blank(op.Chunk.ID)
	if op.Hole {
		clear(op.Data)
	}
	return op.Hole
}

// admitRead checks the epoch of a read. A snapshot has no owner, since it cannot change.
func (l *layers) admitRead(op *backend.Op) error {
	volume, snapshot := op.Volume.Split()
	if snapshot != 0 {
		return nil
	}
	return l.volumes.get(volume).admit(op.Epoch)
}

// extents appends the extents of what a volume or a snapshot shows.
func (l *layers) extents(id backend.VolumeID, ref backend.ChunkRef, off, length int64, dst []backend.Extent) ([]backend.Extent, error) {
	if l.blank(ref.ID) {
		return backend.AppendExtent(dst, length, true), nil
	}
	st := l.stacks.use(ref.ID, id)
	st.mu.rLock()
	defer st.mu.RUnlock()
	v := l.viewOf(st, ref, id)
	for length > 0 {
		c, n, err := l.find(v, off, length, mayWait)
		if err != nil {
			return dst, err
		}
		if c != nil {
			c.mu.RUnlock()
		}
		dst = backend.AppendExtent(dst, n, c == nil)
		off, length = off+n, length-n
	}
	return dst, nil
}

var _ backend.Layers = (*Store)(nil)

// Changes implements backend.Layers.
func (s *Store) Changes(ctx context.Context, id backend.VolumeID, since uint32, ref backend.ChunkRef) (changes []backend.Extent, err error) {
	if err := s.gate.use(ctx); err != nil {
		return nil, err
	}
	defer s.gate.leave()
	return s.layers.changes(id, since, ref)
}

var _ backend.Skimmer = (*Store)(nil)

// MayHaveChanged implements backend.Skimmer.
func (s *Store) MayHaveChanged(id backend.VolumeID, since uint32, chunks []backend.ChunkRef) bool {
	// Look at the layers before the versions: the layers above a snapshot are merged only after it is removed.
	newer := s.HasLayersAbove(since, chunks)
	v := s.layers.versionsOf(id)
	return newer || v == nil || len(v.Links) > 0 || !slices.Contains(v.Snapshots, since)
}

// HasLayersAbove reports whether any of the chunks has a layer that is newer than version. It does no IO.
func (s *Store) HasLayersAbove(version uint32, chunks []backend.ChunkRef) bool {
	return slices.ContainsFunc(s.layers.stacks.among(chunks), func(st *stack) bool {
		st.mu.rLock()
		defer st.mu.RUnlock()
		return st.top() > version
	})
}

// changes returns as extents the blocks that may differ between the view id and the older snapshot since. These are the
// blocks of all layers that only one of the two reaches.
func (l *layers) changes(id backend.VolumeID, since uint32, ref backend.ChunkRef) (changes []backend.Extent, err error) {
	var all view
	if v := l.versionsOf(id); v != nil && (l.stacks.lookup(ref.ID) != nil || len(v.Links) > 0 && !l.blank(ref.ID)) {
		st := l.stacks.use(ref.ID, id)
		st.mu.rLock()
		defer st.mu.RUnlock()
		all = l.viewOf(st, ref, id)
	}
	volume, _ := id.Split()
	if v := l.versionsOf(id); since != 0 && (v == nil || !slices.Contains(v.Snapshots, since)) {
		return nil, fmt.Errorf("%w: the snapshot to compare with was removed: %v", backend.ErrInvalid, volume.At(since))
	}
	var changed []bool
	for _, version := range all.layers {
		if all.versions.reaches(all.upTo, version) == all.versions.reaches(since, version) || since == 0 && version == 0 {
			continue
		}
		c, err := l.lockLayer(all, version, mayWait)
		switch {
		case isDamage(err) && since != 0: // Any block may have been in the file, and the view may not need it any more.
			return backend.AppendExtent(nil, ref.Size, false), nil
		case err != nil:
			return nil, err
		case c == nil:
			continue
		case changed == nil:
			changed = make([]bool, ref.Size/blockSize)
		}
		for block := range changed {
			changed[block] = changed[block] || c.state != stateAbsent && c.contentOf(block) != inherited
		}
		c.mu.RUnlock()
	}
	if changed == nil {
		return backend.AppendExtent(nil, ref.Size, true), nil
	}
	for _, yes := range changed {
		changes = backend.AppendExtent(changes, blockSize, !yes)
	}
	return changes, nil
}
