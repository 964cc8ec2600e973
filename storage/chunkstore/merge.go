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

// errUpperEvicted says that the upper layer was evicted from memory while it was being copied into the lower one, so its
// changes since then are unknown.
var errUpperEvicted = errors.New("layer may have changed meanwhile")

// maxCopyRounds is how many rounds merge.down copies without blocking clients. They wait for what is left after that.
const maxCopyRounds = 4

// Merge frees the data of a chunk that no snapshot needs any more. It merges adjacent layers wherever every snapshot
// sees either both or neither of them. The chunk can be used meanwhile. After a crash or an error, call it again.
func (s *Store) Merge(ctx context.Context, volume backend.VolumeID, ref backend.ChunkRef) error {
	if err := s.gate.use(ctx); err != nil {
		return err
	}
	defer s.gate.leave()
	return s.layers.mergeAll(ctx, volume, ref)
}

func (l *layers) mergeAll(ctx context.Context, volume backend.VolumeID, ref backend.ChunkRef) error {
	l.merging.Lock()
	defer l.merging.Unlock()
	if l.stacks.lookup(ref.ID) == nil {
		return nil
	}
	m := merge{layers: l, stack: l.stacks.use(ref.ID, volume), volume: volume, chunk: ref}
	var failed error
	for from := uint32(0); ctx.Err() == nil && m.findPair(from); {
		if err := m.run(ctx); err != nil {
			failed = cmp.Or(failed, fmt.Errorf("merge layers %d and %d of %v: %w", m.lower, m.upper, ref.ID, err))
			from = m.upper // A layer that cannot be read must not keep the newer ones from being merged.
		}
	}
	return cmp.Or(failed, ctx.Err())
}

// merge combines two adjacent layers into one. It copies in the direction that moves fewer blocks, and needs free space
// for those. The target is synced before the other layer is removed, so the chunk reads the same after a crash at any
// point.
type merge struct {
	*layers
	stack        *stack
	volume       backend.VolumeID
	chunk        backend.ChunkRef
	lower, upper uint32
	// removed is the still open file of the layer that was removed. Closing it frees its space, which can be slow, so
	// that is done after the locks are released.
	removed disk.File
	buf     []byte
	// lost has the blocks for which read has returned LostBlock since the last copy.
	lost []int
}

// findPair sets lower and upper to the first two adjacent layers, from version from on, that no snapshot or link
// separates. It reports whether there are any. It also drops layers without a file from the stack.
func (m *merge) findPair(from uint32) bool {
	st := m.stack
	st.mu.Lock()
	defer st.mu.Unlock()
	// Read the versions under the stack's lock. An earlier copy could lack the snapshot that lies below a layer that
	// was added since.
	versions := m.versionsOf(m.volume)
	if versions == nil {
		return false
	}
	hasFile := func(version uint32) bool {
		_, has := m.index.age(layerID(m.chunk.ID, version))
		return has
	}
	m.setLayers(st, slices.DeleteFunc(slices.Clone(st.layers), func(v uint32) bool { return v != 0 && !hasFile(v) }))
	for i, upper := range st.layers[1:] {
		m.lower, m.upper = st.layers[i], upper
		if m.lower >= from && hasFile(m.lower) && !versions.apart(m.lower, m.upper) {
			return true
		}
	}
	return false
}

func (m *merge) layer(version uint32) backend.ChunkRef {
	return view{chunk: m.chunk}.layer(version)
}

func (m *merge) run(ctx context.Context) error {
	defer func() {
		if m.removed != nil {
			_ = m.removed.Close() // its content is not needed
			m.removed = nil
		}
	}()
	lower, err1 := m.blocksOf(m.lower)
	upper, err2 := m.blocksOf(m.upper)
	if isDamage(err1) && err2 == nil && !slices.Contains(upper, false) {
		return m.removeHidden()
	}
	if err := cmp.Or(err1, err2); err != nil {
		return err
	}
	hidden, kept := 0, 0 // blocks of upper, and those of lower that it does not hide
	for block := range upper {
		if upper[block] {
			hidden++
		} else if lower[block] {
			kept++
		}
	}
	if hidden < kept {
		if err := m.down(ctx); !errors.Is(err, errUpperEvicted) {
			return err
		}
	}
	return m.up(ctx)
}

// removeHidden removes a lower layer whose file is lost or unreadable. The upper layer must have every block.
func (m *merge) removeHidden() error {
	m.stack.mu.Lock()
	defer m.stack.mu.Unlock()
	if err := m.flushLayers(view{chunk: m.chunk, layers: []uint32{m.upper}}); err != nil {
		return err
	}
	if err := m.cache.removeFiles([]backend.ChunkRef{m.layer(m.lower)}); err != nil {
		return err
	}
	m.forgetLayer(m.stack, m.lower)
	return nil
}

// blocksOf reports for each block whether the layer of a version has it.
func (m *merge) blocksOf(version uint32) ([]bool, error) {
	has := make([]bool, m.chunk.Size/blockSize)
	c, err := m.cache.lockForRead(m.layer(version), m.volume, 0, m.chunk.Size)
	if c != nil {
		defer c.mu.RUnlock()
		for block := range has {
			has[block] = c.state != stateAbsent && c.table.entry(block) != 0
		}
	}
	return has, err
}

// up copies the blocks that only the lower layer has into the upper one, and removes the lower one. Clients may write
// to the upper layer meanwhile. If a crash brings the lower layer back, the upper one hides all of it.
func (m *merge) up(ctx context.Context) error {
	m.stack.mu.Lock()
	m.stack.mergingUp = true
	m.stack.mu.Unlock()
	blocks, err1 := m.blocksOf(m.lower)
	hidden, err2 := m.blocksOf(m.upper)
	for block := range blocks {
		blocks[block] = blocks[block] && !hidden[block]
	}
	err := cmp.Or(err1, err2)
	if err == nil {
		err = m.copy(ctx, m.lower, m.upper, blocks)
	}
	if err == nil { // This syncs, so do it before the stack is locked.
		err = m.manifest.remove(m.layer(m.lower).ID)
	}
	m.stack.mu.Lock()
	defer m.stack.mu.Unlock()
	m.stack.mergingUp = false
	if err != nil {
		return err
	}
	return m.remove(m.lower)
}

// down copies the upper layer into the lower one, and removes the upper one. Until then, the upper layer hides the
// copies. Blocks that clients write meanwhile are copied again.
func (m *merge) down(ctx context.Context) error {
	upper, err := m.cache.open(m.layer(m.upper), m.volumes.get(m.volume))
	if err != nil {
		return err
	}
	upper.swapUncopied(make([]bool, upper.lay.blocks))
	defer upper.swapUncopied(nil)
	blocks, err := m.blocksOf(m.upper)
	if err != nil {
		return err
	}
	for round := 1; ; round++ {
		if err := m.copy(ctx, m.upper, m.lower, blocks); err != nil {
			return err
		}
		if err := m.manifest.remove(upper.id); err != nil { // This syncs, so do it before the stack is locked.
			return err
		}
		m.stack.mu.Lock()
		blocks = upper.swapUncopied(make([]bool, upper.lay.blocks))
		if round == maxCopyRounds || !slices.Contains(blocks, true) {
			defer m.stack.mu.Unlock()
			return m.finishDown(ctx, blocks)
		}
		m.stack.mu.Unlock()
	}
}

// swapUncopied replaces c.uncopied with next, and returns the blocks that have changed since the last call. It returns
// nil if they are unknown, because c was evicted.
func (c *chunk) swapUncopied(next []bool) (blocks []bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.gone {
		blocks, c.uncopied = c.uncopied, next
	}
	return blocks
}

// finishDown copies the last blocks. Caller holds the stack's mu exclusively.
func (m *merge) finishDown(ctx context.Context, blocks []bool) error {
	if blocks == nil {
		return errUpperEvicted
	}
	if slices.Contains(blocks, true) {
		if err := m.copy(ctx, m.upper, m.lower, blocks); err != nil {
			return err
		}
	}
	if err := m.remove(m.upper); err != nil || m.opts.planted.has(mergeForgotten) {
		return err
	}
	// A crash must not bring the upper layer back over what is written to the lower one from now on.
	// Both are in one directory, which the next flush of either syncs.
	return m.cache.withLocks(m.layer(m.lower), m.volume, func(c *chunk) error {
		c.entryDirty = true
		c.intents.requireSync()
		return nil
	})
}

// copy copies blocks of one layer into another, and makes that durable.
func (m *merge) copy(ctx context.Context, from, to uint32, blocks []bool) error {
	for first := 0; first < len(blocks); first++ {
		if !blocks[first] {
			continue
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		content, err := m.read(from, first, blocks)
		if err == nil && len(content) > 0 {
			err = m.put(to, first, content)
			first += len(content)/blockSize - 1
		}
		if err != nil {
			return err
		}
	}
	if len(m.lost) > 0 {
		m.cache.recheckBlocks(m.layer(to), m.volume, m.lost)
		m.lost = nil
	}
	if c, _ := m.index.lookup(m.layer(to).ID); c != nil && !m.opts.planted.has(mergeUnsynced) {
		return m.syncer.flushNow(c) // if it is gone from memory, it is durable
	}
	return nil
}

// read returns the content of a run of wanted blocks that starts at first, in the layer from. The run ends at the first
// block that the layer lacks. A damaged block is returned as LostBlock, so that it stays damaged in the other layer.
func (m *merge) read(from uint32, first int, wanted []bool) ([]byte, error) {
	c, err := m.cache.lockForRead(m.layer(from), m.volume, 0, m.chunk.Size)
	if c == nil {
		return nil, err
	}
	defer c.mu.RUnlock()
	end := first
	for end < min(first+exportStep, len(wanted)) && wanted[end] && c.state != stateAbsent && c.table.entry(end) != 0 {
		end++
	}
	m.buf = slices.Grow(m.buf[:0], (end-first)*blockSize)[:(end-first)*blockSize]
	_, err = c.read(m.buf, int64(first)*blockSize, mayWait)
	if !isDamage(err) {
		return m.buf, err
	}
	m.countDamage(err)
	for block := first; block < end; block++ {
		content := m.buf[(block-first)*blockSize:][:blockSize]
		err := c.readBlocks(content, block, mayWait)
		if isDamage(err) {
			copy(content, LostBlock)
			m.lost = append(m.lost, block)
		} else if err != nil {
			return nil, err
		}
	}
	return m.buf, nil
}

// put writes blocks to the layer of version to. If that is the upper layer, blocks that it has already are skipped,
// because they are newer.
func (m *merge) put(to uint32, first int, content []byte) error {
	c, err := m.writer.lockOwn(&backend.Op{Volume: m.volume, Chunk: m.layer(to), Off: int64(first) * blockSize, Len: int64(len(content))})
	if err != nil {
		return err
	}
	defer c.mu.Unlock()
	c.merging = true
	defer func() { c.merging = false }()
	for i := 0; i < len(content)/blockSize && err == nil; i++ {
		switch block, off := content[i*blockSize:][:blockSize], int64(first+i)*blockSize; {
		case to == m.upper && c.table.entry(first+i) != 0:
		case isZero(block):
			err = m.writer.zero(c, off, blockSize, false)
		default:
			err = m.writer.write(c, block, off, mayWait)
		}
	}
	return err
}

// remove removes a layer. Caller holds the stack's mu exclusively.
func (m *merge) remove(version uint32) error {
	if c, _ := m.index.lookup(m.layer(version).ID); c != nil {
		c.sync.Lock()
		err := m.syncer.leaveLog(c)
		c.sync.Unlock()
		if err != nil {
			return err
		}
	}
	err := m.cache.withLocks(m.layer(version), m.volume, func(c *chunk) error {
		m.removed, c.file = c.file, nil
		err := m.cache.erase(c)
		if err != nil {
			m.removed, c.file = nil, m.removed
		}
		return err
	})
	if err == nil {
		m.forgetLayer(m.stack, version)
	}
	return err
}
