package chunkstore

import (
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// A store that was opened read-only, or frozen, writes nothing at all. It reconciles chunks that a
// crash left dirty in memory, each time it loads them.

var errReadOnly = fmt.Errorf("the disk is %w", backend.ErrReadOnly)

// Freeze makes the store read-only, because the file system has become so: it would take changes
// into its cache that never reach the disk. Flushes fail if there are changes that were not flushed
// before.
func (s *Store) Freeze() { s.frozen.Store(true) }

// refuses says whether op is a change and the store is read-only.
func (s *common) refuses(op *backend.Op) bool { return op.Kind.Changes() && s.frozen.Load() }

// lostChanges returns an error if a chunk of a frozen store has changes that were never flushed.
// Caller holds sync.
func (c *chunk) lostChanges() error {
	if c.state != stateDirty || c.gen == c.flushedGen && !c.entryDirty {
		return nil
	}
	return fmt.Errorf("%w: the last changes of %v of %v are lost: they were not flushed before the disk turned read-only", backend.ErrIO, c.id, c.vol.id)
}
