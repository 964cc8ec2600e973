package mds

import (
	"context"

	"github.com/opencurve/curve-nbd/backend"
)

// Restored metadata must learn two things about a move from the copysets: which copy has replaced a segment, and which
// snapshots were only the move's own. Each such fact is stored as the fence of a chunk whose id is never given out.

// switchMark says, in the old pool, that a copy has become the segment and was not given up.
func switchMark(old, replacement backend.ChunkRef) backend.ChunkRef {
	return backend.ChunkRef{ID: 1<<60 | replacement.ID, Copyset: old.Copyset}
}

// transientMark says that no user has asked for a snapshot. An id that is too high gets a mark that says nothing.
func transientMark(snapshot backend.VolumeID, on backend.CopysetID) backend.ChunkRef {
	if snapshot >= transientBit {
		snapshot = 0
	}
	return backend.ChunkRef{ID: backend.ChunkID(transientBit | snapshot), Copyset: on}
}

const transientBit = 1 << 62

// forgetTransients takes the snapshots of moves out of those that an inventory keeps for the operator.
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
