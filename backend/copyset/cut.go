package copyset

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// maxMapBytes bounds the maps of the layers of a copyset, so that they fit into a raft snapshot.
const maxMapBytes = 96 << 20

// Versions returns for each volume the highest version that a step has named. It goes through the log, so
// it also shows that the copyset takes changes. Only the leader serves it.
func (r *Replica) Versions(ctx context.Context) (map[backend.VolumeID]uint32, error) {
	if err := r.command(ctx, kindBarrier, 0, newCommand(0)); err != nil {
		return nil, err
	}
	r.layers.mu.RLock()
	defer r.layers.mu.RUnlock()
	newest := make(map[backend.VolumeID]uint32, len(r.layers.volumes))
	for id, v := range r.layers.volumes {
		newest[id] = v.newest
	}
	return newest, nil
}

// Step makes or removes snapshots of a volume. Only the leader serves it.
func (r *Replica) Step(ctx context.Context, s backend.SnapshotStep) error {
	if err := s.Check(); err != nil {
		return err
	}
	if s.Kind == backend.StepPrepare {
		if r.chunks.mapBytes() > maxMapBytes {
			return fmt.Errorf("%w: %v has too many chunks that have changed between snapshots: remove some snapshots", backend.ErrNoSpace, r.opts.ID)
		}
		r.prop.delay(r.ctx, s)
	}
	done, err := r.beginCommand(kindStep, len(s.Keep), encodeStep(s))
	if s.Kind != backend.StepPrepare {
		r.prop.endDelay(s) // what comes now is behind the step in the log
	}
	if err == nil {
		err = r.awaitCommand(ctx, done)
	}
	if err != nil {
		r.prop.endDelay(s)
	}
	return err
}

// mapBytes is what the maps of the layers take if each chunk gets one more.
func (s *chunkSet) mapBytes() (n int) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, info := range s.byID {
		n += 8 * mapWords(info.size)
	}
	return n
}

// delay keeps the changes of a volume out of the log between the two steps of a snapshot. It only makes
// success likely: if a change gets through, as with a new leader, the log refuses the second step.
type delay struct {
	version uint32
	over    <-chan struct{}
	end     context.CancelFunc
}

var errDelayed = errors.New("change waits")

func (p *proposer) delay(ctx context.Context, s backend.SnapshotStep) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.delays[s.Volume].version >= s.Version {
		return
	}
	ctx, end := context.WithTimeout(ctx, backend.SnapshotPause)
	p.delays[s.Volume] = delay{s.Version, ctx.Done(), end}
}

func (p *proposer) endDelay(s backend.SnapshotStep) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if d, some := p.delays[s.Volume]; some && d.version <= s.Version {
		d.end()
		delete(p.delays, s.Volume)
	}
}

// delayedLocked says whether the changes of a volume have to wait.
func (p *proposer) delayedLocked(volume backend.VolumeID) bool {
	d, some := p.delays[volume]
	if !some {
		return false
	}
	select {
	case <-d.over:
		delete(p.delays, volume)
		return false
	default:
		return true
	}
}

func (p *proposer) awaitDelay(volume backend.VolumeID) {
	p.mu.Lock()
	d, some := p.delays[volume]
	p.mu.Unlock()
	if some {
		<-d.over
	}
}

// lacking returns the blocks that have to be moved before a change can be made.
func (r *Replica) lacking(op *backend.Op) []int {
	v, some := r.layers.versionsOf(op.Volume)
	if !some || op.Chunk.ID > backend.MaxLayeredChunk || !r.isChunkOf(op) {
		return nil
	}
	s := r.layers.shown(op.Chunk.ID)
	return s.lacking(s.spanOf(v, present), op)
}

// submitLater submits a change when its delay is over, and the blocks that it covers in part are at home.
func (r *Replica) submitLater(op *backend.Op) {
	weight := max(payload(op), maxPendingBytes/maxPendingOps)
	if r.laterBytes.Add(weight) > maxPendingBytes {
		r.laterBytes.Add(-weight)
		finish(op, errOverload)
		return
	}
	op.Data = bytes.Clone(op.Data)
	started := r.spawn(func() {
		r.prop.awaitDelay(op.Volume)
		err := r.moveHome(op.Volume, op.Chunk, r.lacking(op), r.readAsClient)
		r.laterBytes.Add(-weight)
		if err != nil {
			finish(op, err)
			return
		}
		r.submitChange(op)
	})
	if !started {
		finish(op, errClosing)
	}
}
