package chunkstore

import (
	"context"
	"errors"

	"github.com/opencurve/curve-nbd/internal/waits"
)

// cleanTicks is how many ticks of the cleaner make up Options.CleanAfter.
const cleanTicks = 4

// start starts the cleaner, which removes the dirty mark of idle chunks.
func (m *dirtyMarks) start() {
	ctx, stop := context.WithCancel(context.Background())
	m.stopClean, m.cleanStopped = stop, ctx.Done()
	m.cleanDone.Go(func() {
		for range waits.Ticks(ctx, max(m.opts.CleanAfter/cleanTicks, 1)) {
			m.tick.Add(1)
			m.cleanIdle(cleanTicks)
			m.syncManifest()
		}
	})
}

func (m *dirtyMarks) stop() {
	m.stopClean()
	m.cleanDone.Wait()
}

// cleanIdle cleans the dirty chunks that have not changed for the given number of ticks. For each of the others, it
// calls maintain once every cleanTicks ticks.
func (m *dirtyMarks) cleanIdle(ticks uint32) {
	var batch []*chunk
	for i := range m.index.shards {
		batch = m.index.appendChunks(batch[:0], i)
		for _, c := range batch {
			if waits.IsClosed(m.cleanStopped) {
				return
			}
			if m.tick.Load()-c.touched.Load() >= ticks {
				m.cleanIfIdle(c)
			} else if (m.tick.Load()+hashChunk(c.id))%cleanTicks == 0 {
				m.maintain(c)
			}
		}
		clear(batch)
	}
}

func (m *dirtyMarks) cleanIfIdle(c *chunk) {
	c.sync.Lock()
	defer c.sync.Unlock()
	if c.gone || c.state != stateDirty || c.poison.Load() != nil || m.frozen.Load() {
		return
	}
	err := m.recovery.checkIdle(c)
	if err == nil {
		err = m.clean(c)
	}
	if err != nil && !errors.Is(err, errChanged) {
		m.log.Error("cannot clean an idle chunk", "chunk", c.id, "err", err)
	}
}

// maintain updates the checksums of a chunk that is too busy to be cleaned. It checks the blocks that a crash has left
// unchecked. Without replicas it also writes the table, so that a power cut leaves few blocks with an old checksum.
func (m *dirtyMarks) maintain(c *chunk) {
	c.sync.Lock()
	defer c.sync.Unlock()
	if c.gone || c.state != stateDirty || c.poison.Load() != nil || m.frozen.Load() {
		return
	}
	if c.replicated && m.tick.Load() < cleanTicks {
		return // After a restart, the disk is needed for catching up.
	}
	err := m.recovery.checkIdle(c)
	if err == nil && !c.replicated {
		err = m.storeTable(c)
	}
	if err != nil {
		m.log.Error("cannot store the checksums of a chunk", "chunk", c.id, "err", err)
	}
}

// storeTable writes the table of a dirty chunk, without a sync, and makes the shadow track the chunk's changes if it
// does not yet. The chunk must have no unchecked blocks. Caller holds sync.
func (m *dirtyMarks) storeTable(c *chunk) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.table != nil && !c.newBlocks {
		if err := m.tables.writeTable(c); err != nil {
			return err
		}
	}
	if c.age == 0 || c.token == m.shadow.token.Load() {
		return nil
	}
	if err := m.files.reopenFile(c); err != nil {
		return err
	}
	// The file may have the token even after an error, so the shadow follows the chunk in any case.
	c.token = m.shadow.copyDirtyPages(c)
	return m.writeDirtyHeader(c, c.age, c.token)
}

// syncManifest makes the manifest's entries for new files durable. An error loses no data, and is only logged.
func (m *dirtyMarks) syncManifest() {
	if m.frozen.Load() {
		return
	}
	if err := m.manifest.sync(); err != nil {
		m.log.Warn("cannot sync the chunk manifest", "err", err)
	}
}

// cleanOnce cleans c, unless c changes meanwhile.
func (m *dirtyMarks) cleanOnce(c *chunk) error {
	c.sync.Lock()
	defer c.sync.Unlock()
	if err := m.clean(c); !errors.Is(err, errChanged) {
		return err
	}
	return nil
}

// closeChunk cleans c and removes it from memory. On a frozen store it reports lost changes instead of cleaning.
func (m *dirtyMarks) closeChunk(c *chunk) (err error) {
	c.sync.Lock()
	defer c.sync.Unlock()
	if m.frozen.Load() {
		err = c.lostChanges()
	} else {
		for err = errChanged; errors.Is(err, errChanged); {
			err = m.clean(c)
		}
		if err != nil {
			m.shadow.disable(err) // The slots are about to be freed, and the file may lack their entries.
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.gone {
		m.cache.forget(c)
	}
	return err
}
