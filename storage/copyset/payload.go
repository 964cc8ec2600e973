package copyset

import (
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
	"github.com/opencurve/curve-nbd/storage/places"
)

// payloadParts returns the parts of an entry that chunks can adopt, if the log writes them to places.
func payloadParts(data []byte) (parts []places.Part) {
	c, err := state.DecodeCommand(data)
	if err == nil && c.Kind == state.KindGraft {
		g, _ := c.Graft()
		if part := places.PartOf(len(data)-len(g.Data), g.Off, int64(len(g.Data))); part.Count > 0 {
			return []places.Part{part}
		}
	}
	if err != nil || c.Kind != state.KindBatch {
		return nil
	}
	for rest := c.Body; len(rest) > 0; {
		var op backend.Op
		rest, _ = state.DecodeOp(rest, &op)
		if part := places.PartOf(dataIndex(data, rest, &op), op.Off, int64(len(op.Data))); part.Count > 0 {
			parts = append(parts, part)
		}
	}
	return parts
}

// dataIndex returns where the data of an operation begins in its entry. rest follows the operation.
func dataIndex(entry, rest []byte, op *backend.Op) int { return len(entry) - len(rest) - len(op.Data) }

// holdPayload returns the payload of an entry, nil if it has none. The wave holds it until releasePayloads.
func (f *fsm) holdPayload(w *wave, log *raft.Log) *places.Payload {
	if len(log.Data) < places.Size || f.opts.Log == nil {
		return nil
	}
	p := f.opts.Log.HoldPayload(log.Index)
	if p != nil {
		w.held = append(w.held, p.Run)
	}
	return p
}

// releasePayloads ends the holds of a wave that has no changes left to make.
func (f *fsm) releasePayloads(w *wave) {
	for _, run := range w.held {
		f.store.Places().Release(run)
	}
	w.held = w.held[:0]
}

// lastSettled returns the newest entry with a payload in places if the log should drop the entries up to it, and
// otherwise 0. That is so once large writes have stopped: a follower that is only a little behind has these entries by
// then, and in the log they keep their places from being changed or freed. It is also so if Options.TrailingWithin is
// 0, because payloads lie outside the log's newest segment.
func (s *raftStorage) lastSettled() uint64 {
	if s.opts.Log == nil {
		return 0
	}
	if last := s.opts.Log.LastPlaced(); last != 0 && (s.opts.TrailingWithin() == 0 || s.store.Places().Idle() >= places.IdleAfter) {
		return last
	}
	return 0
}

// dropDamaged drops the entries up to one with a damaged payload. It fails unless a raft snapshot covers them.
func (s *raftStorage) dropDamaged() error {
	if s.opts.Log == nil {
		return nil
	}
	damaged, newest := s.opts.Log.LastDamaged(), s.snaps.newest()
	if damaged != 0 && (newest == nil || damaged > newest.Index) {
		return fmt.Errorf("%w: the payload of entry %d, which no raft snapshot covers", backend.ErrChecksum, damaged)
	}
	return s.cut(damaged)
}
