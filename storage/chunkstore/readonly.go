package chunkstore

import (
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// A frozen store writes nothing at all. A store is frozen if it was opened read-only, or after Freeze. Chunks that a
// crash has left dirty are reconciled in memory only, each time that they are loaded.

var errReadOnly = fmt.Errorf("the disk is %w", backend.ErrReadOnly)

// Freeze makes the store read-only. Call it when the file system has become read-only, because the page cache would
// still accept changes that never reach the disk. Flushes fail if there are unflushed changes from before.
func (s *Store) Freeze() { s.frozen.Store(true) }

// refuses says whether op is a change and the store is read-only.
func (s *common) refuses(op *backend.Op) bool { return op.Kind.Changes() && s.frozen.Load() }

// lostChanges returns an error if a chunk of a frozen store has changes that were never flushed.
// Caller holds sync.
func (c *chunk) lostChanges() error {
	allLogged := c.intents.logged != 0 && c.intents.blocks == 0 && c.intents.mustSync == 0
	if c.state != stateDirty || c.gen == c.flushedGen && !c.entryDirty || allLogged {
		return nil
	}
	return fmt.Errorf("%w: the last changes of %v of %v are lost: they were not flushed before the disk turned read-only", backend.ErrIO, c.id, c.vol.id)
}
