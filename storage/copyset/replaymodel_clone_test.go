package copyset

import (
	"bytes"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
)

// In some runs of the model the volume is a clone. It must never forget that it has changed a block.

const sourceByte = 0x5c

func (m *replayModel) beClone() {
	m.clone, m.version = true, backend.CloneBase
	m.want[0] = bytes.Repeat([]byte{sourceByte}, len(m.want[0]))
}

// markClone does what a gateway does before a change: it fills the blocks that are covered in part.
func (m *replayModel) markClone(op *backend.Op) {
	if !m.clone {
		return
	}
	for _, border := range [2]int64{op.Off, op.Off + op.Len} {
		block := int(border / BlockBytes)
		if border%BlockBytes != 0 && m.leader.state.Layers.Shown(op.Chunk.ID).Source(block, state.Present) == 0 {
			fill := m.client.change(backend.OpWrite, op.Chunk.ID, int64(block)*BlockBytes, bytes.Repeat([]byte{sourceByte}, BlockBytes), BlockBytes)
			fill.Flags, fill.Low = backend.FlagClone, op.Low
			m.commit(sampleBatch(fill))
		}
	}
	op.Flags |= backend.FlagClone
}

// showSource completes the read of a whole chunk.
func (m *replayModel) showSource(n *modelNode, op *backend.Op) {
	if !m.clone {
		return
	}
	changes, err := n.reads.changes(op, 0, nil)
	m.fail(err)
	rest := op.Data
	for _, e := range changes {
		if e.Hole {
			copy(rest, bytes.Repeat([]byte{sourceByte}, int(e.Length)))
		}
		rest = rest[e.Length:]
	}
}
