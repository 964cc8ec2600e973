package mds

import (
	"context"

	"github.com/opencurve/curve-nbd/backend"
)

// Restored metadata must learn two things about a move from the copysets: which copy has replaced a segment, and which
// snapshots were transient. Each such fact is stored as a mark, which is the fence of a chunk id that is never
// allocated.

// switchMark returns the mark, in the old pool, which says that a segment has switched to this copy.
func switchMark(old, replacement backend.ChunkRef) backend.ChunkRef {
	return backend.ChunkRef{ID: 1<<60 | replacement.ID, Copyset: old.Copyset, Size: old.Size}
}

// transientMark returns the mark which says that a move has made a snapshot. A snapshot id that does not fit gets a
// mark that matches no snapshot.
func transientMark(snapshot backend.VolumeID, on backend.CopysetID) backend.ChunkRef {
	if snapshot >= transientBit {
		snapshot = 0
	}
	return backend.ChunkRef{ID: backend.ChunkID(transientBit | snapshot), Copyset: on}
}

const transientBit = 1 << 62

// forgetTransients removes the snapshots that moves have made from the newer snapshots of an inventory, so that no
// operator has to decide about them.
func (m *mover) forgetTransients(ctx context.Context, inv *inventory, copysets []backend.CopysetInfo) error {
	var asked []backend.ChunkRef
	for _, a := range inv.accounts {
		for version := range a.newerSnapshots {
			for _, c := range copysets {
				asked = append(asked, transientMark(a.id.At(version), c.ID))
			}
		}
	}
	marks, err := m.findFenced(ctx, asked)
	for mark := range marks {
		if volume, version := backend.VolumeID(mark &^ transientBit).Split(); inv.accounts[volume] != nil {
			delete(inv.accounts[volume].newerSnapshots, version)
		}
	}
	return err
}
