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

// errUnwatched: the upper layer has left the memory while it was merged into the lower one.
var errUnwatched = errors.New("layer may have changed meanwhile")

// catchUps is how often a merge copies down before it makes clients wait for the rest.
const catchUps = 4

// Merge gives back the space of what no snapshot shows any more in a chunk: it makes one layer of two
// that every snapshot shows both of, or neither. The chunk can be used meanwhile. After a crash, or
// an error, call it again.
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

// merge makes one layer of two neighbours. The one with fewer blocks of its own is copied into the
// other.
type merge struct {
	*layers
	stack        *stack
	volume       backend.VolumeID
	chunk        backend.ChunkRef
	lower, upper uint32
	// removed is the file of a layer that was removed. Closing it frees its space, for which no client must wait.
	removed disk.File
	buf     []byte
	// lost has the blocks for which read has returned LostBlock since the last copy.
	lost []int
}

// findPair finds two neighbours that no snapshot tells apart, from a version on. It forgets layers without a file.
func (m *merge) findPair(from uint32) bool {
	st := m.stack
	st.mu.Lock()
	defer st.mu.Unlock()
	// Under the lock: older versions would not know the snapshot below a layer that has come since.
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
		if err := m.down(ctx); !errors.Is(err, errUnwatched) {
			return err
		}
	}
	return m.up(ctx)
}

// removeHidden removes a lower layer whose file is lost or unreadable, now that the upper one has every block.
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

// blocksOf says of each block whether a layer has it.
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

// up copies what only the lower layer has into the upper one, which may be written meanwhile, and
// removes the lower one. If a crash brings that back, it is hidden.
func (m *merge) up(ctx context.Context) error {
	m.stack.mu.Lock()
	m.stack.rising = true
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
	if err == nil { // before clients have to wait for it
		err = m.manifest.remove(m.layer(m.lower).ID)
	}
	m.stack.mu.Lock()
	defer m.stack.mu.Unlock()
	m.stack.rising = false
	if err != nil {
		return err
	}
	return m.remove(m.lower)
}

// down copies the upper layer into the lower one, where it is hidden meanwhile, and removes the upper
// one. What clients write meanwhile is copied again.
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
		if err := m.manifest.remove(upper.id); err != nil { // before clients have to wait for it
			return err
		}
		m.stack.mu.Lock()
		blocks = upper.swapUncopied(make([]bool, upper.lay.blocks))
		if round == catchUps || !slices.Contains(blocks, true) {
			defer m.stack.mu.Unlock()
			return m.finishDown(ctx, blocks)
		}
		m.stack.mu.Unlock()
	}
}

// swapUncopied returns the blocks that have changed since the last call, nil if that is not known.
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
		return errUnwatched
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
		m.cache.judge(m.layer(to), m.volume, m.lost)
		m.lost = nil
	}
	if c, _ := m.index.lookup(m.layer(to).ID); c != nil && !m.opts.planted.has(mergeUnsynced) {
		return m.syncer.flushNow(c) // if it is gone from memory, it is durable
	}
	return nil
}

// read returns some of the wanted blocks from first on, as far as the layer has them. LostBlock stands for each
// damaged one, so that the damage moves to the other layer.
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

// put writes blocks to a layer. The upper one keeps those that it has.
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
