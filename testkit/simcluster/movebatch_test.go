//go:build planted && !race

package simcluster

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/volume"
)

// manySegments is the size of a volume whose segments a move copies together.
const manySegments = 12

// movingChunks calls a function before each graft. Its surveys are so slow that the view of a snapshot asks for all segments.
type movingChunks struct {
	watchedChunks
	beforeGraft func(context.Context, backend.Graft) error
	// afterSurvey, if set, is called before a survey returns.
	afterSurvey func(backend.Survey, []backend.ChunkRef)
}

func (c movingChunks) Graft(ctx context.Context, g backend.Graft) error {
	if c.beforeGraft != nil {
		if err := c.beforeGraft(ctx, g); err != nil {
			return err
		}
	}
	return c.watchedChunks.Graft(ctx, g)
}

func (c movingChunks) Survey(ctx context.Context, q backend.Survey, chunks []backend.ChunkRef) map[backend.ChunkID][]backend.Extent {
	time.Sleep(400 * time.Millisecond)
	found := c.watchedChunks.Survey(ctx, q, chunks)
	if c.afterSurvey != nil {
		c.afterSurvey(q, chunks)
	}
	return found
}

// openLarge creates an empty volume "w" of manySegments.
func (p twoPools) openLarge(beforeGraft func(context.Context, backend.Graft) error) view {
	return p.openLargeOn(movingChunks{beforeGraft: beforeGraft})
}

func (p twoPools) openLargeOn(chunks movingChunks) view {
	g := p.owner.g
	chunks.watchedChunks = g.chunks
	p.must(errOf(p.meta.CreateVolume(p.life, volumeSpec("w", manySegments*segmentBytes, segmentBytes))))
	lease, err := g.meta.OpenVolume(g.life, "w", g.host, backend.OpenExclusive)
	p.must(err)
	v, err := volume.OpenLeased(g.life, g.meta, chunks, lease, volume.Options{Owner: g.host})
	p.must(err)
	o := &open{Volume: v, g: g}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.opens[o] = struct{}{}
	return view{o, make([]byte, v.Size())}
}

func (p twoPools) change(v view, op backend.OpKind, off, length int64) {
	ch := change{op: op, off: off, length: length}
	if op == backend.OpWrite {
		ch.data = p.noise(length)
	}
	p.must(v.do(ch.request()))
	ch.applyTo(v.data, 0)
}

func (p twoPools) wantWhole(all ...view) {
	p.t.Helper()
	for _, v := range all {
		for off := int64(0); off < v.Size(); off += segmentBytes {
			if got, err := v.read(off, segmentBytes); err != nil || !slices.Equal(got, v.data[off:][:segmentBytes]) {
				p.t.Errorf("%s has other data in segment %d (%v)", v.Name(), off/segmentBytes, err)
			}
		}
	}
}

func TestSegmentsWithDifferentHistoriesMoveTogether(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		head := p.openLarge(nil)
		views := []view{head}
		// Neighbours are born between different snapshots, and each fourth segment stays a hole.
		for age := range int64(3) {
			for segment := range int64(manySegments) {
				if off := segment * segmentBytes; segment%4 <= age {
					p.change(head, backend.OpWrite, off+below(p.cluster, int64(4*blockBytes)), 4*blockBytes)
					p.change(head, backend.OpZero, off+age*blockBytes, blockBytes)
					p.change(head, backend.OpWrite, off+segmentBytes-blockBytes, blockBytes)
				}
			}
			if name := fmt.Sprint("w@", age); age < 2 {
				p.must(errOf(p.meta.CreateSnapshots(p.life, []string{name})))
				views = append(views, p.openView(name, head.data))
			}
		}
		p.must(errOf(p.meta.BeginMove(p.life, head.ID(), secondPool, 0)))
		p.must(moveSegment(p.life, head.Volume, 5))
		p.must(volume.Opens(head.only).Move(p.life, []backend.SegmentIndex{0, 1, 2, 4, 5, 6, 8, 9, 10}, noProgress))
		p.must(p.meta.EndMove(p.life, head.ID()))
		p.wantWhole(views...)
	})
}

func TestMoveOfAThinVolumeHasGraftsOfManySegmentsInFlight(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		var waiting, most atomic.Int64
		head := p.openLarge(func(context.Context, backend.Graft) error {
			waiting.Add(1)
			time.Sleep(time.Second)
			if n := waiting.Add(-1) + 1; n == manySegments {
				most.Store(n)
			}
			return nil
		})
		for segment := range int64(manySegments) {
			p.change(head, backend.OpWrite, segment*segmentBytes, blockBytes)
		}
		p.must(head.moveTo(secondPool))
		if most.Load() == 0 {
			t.Error("the segments were not copied together")
		}
	})
}

func TestInterruptedMoveKeepsTheSegmentsThatItHasCopied(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		const volumeSize, failAt = manySegments * segmentBytes, manySegments*segmentBytes - chunkBytes
		var grafted atomic.Int64
		head := p.openLarge(func(_ context.Context, g backend.Graft) error {
			if grafted.Add(g.Len) == failAt {
				return backend.ErrNoSpace
			}
			return nil
		})
		for off := int64(0); off < volumeSize; off += segmentBytes {
			p.change(head, backend.OpWrite, off, segmentBytes)
		}
		p.refused(head.moveTo(secondPool), backend.ErrNoSpace, "")
		before := grafted.Load()
		p.must(head.moveTo(secondPool))
		if again := grafted.Load() - before; again > volumeSize/2 {
			t.Errorf("%d of %d bytes were copied again", again, volumeSize)
		}
		p.wantWhole(head)
	})
}

func TestCopyHearsOfEachRemovedSnapshotBeforeItsSwitch(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		made, err := p.meta.CreateSnapshots(p.life, []string{"v@s"})
		p.must(err)
		step := p.copyOnly(0)
		p.must(errOf(p.meta.RemoveSnapshot(p.life, "v@s")))
		p.must(errOf(p.meta.AdvanceCopies(p.life, backend.MoveAdvance{Volume: p.owner.ID()})))
		if has, _, err := p.operator.Adopt(p.life, step.To.Chunks[0].Copyset, made[0].ID, nil); has || err != nil {
			t.Errorf("the new pool keeps the snapshot (%v)", err)
		}
	})
}

func TestNextStepCompletesTheFenceOfAFailedSwitch(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		reader, err := p.owner.g.otherGateway().follow("v")
		p.must(err)
		defer reader.Close(p.life)
		p.wantData(reader)
		step := p.copyOnly(0)
		for _, m := range p.servers[:3] {
			m.stop(false)
		}
		p.refused(errOf(p.meta.SwitchCopies(p.life, p.owner.ID(), p.owner.Epoch(), step)), backend.ErrUnreachable, "")
		for _, m := range p.servers[:3] {
			m.start()
		}
		p.must(errOf(p.settle()))
		p.must(errOf(p.meta.AdvanceCopies(p.life, backend.MoveAdvance{Volume: p.owner.ID(), Index: 1})))
		p.refused(errOf(reader.read(0, 1)), backend.ErrStaleEpoch, "")
	})
}

// touchAll writes a block to each chunk.
func (p twoPools) touchAll(v view) {
	for off := int64(0); off < v.Size(); off += chunkBytes {
		p.change(v, backend.OpWrite, off, blockBytes)
	}
}

// copyAll copies the segments of a large volume without switching them, and returns the steps for that.
func (p twoPools) copyAll(v view) []backend.MoveStep {
	p.must(errOf(p.meta.BeginMove(p.life, v.ID(), secondPool, 0)))
	all, err := p.meta.Misplaced(p.life, v.ID(), secondPool)
	p.must(err)
	p.must(v.firstPassOnly().Move(p.life, all, noProgress))
	steps, err := p.meta.AdvanceCopies(p.life, each.Map(all, func(index backend.SegmentIndex) backend.MoveAdvance {
		return backend.MoveAdvance{Volume: v.ID(), Index: index}
	})...)
	p.must(err)
	return steps
}

// applied counts the raft entries of the default pool.
func (p twoPools) applied() (entries uint64) {
	time.Sleep(3 * time.Second) // for the next reports
	all, err := p.meta.Copysets(p.life)
	p.must(err)
	for _, info := range all {
		if info.Pool == "" {
			entries += info.Applied
		}
	}
	return entries
}

func TestRaftEntriesOfAMoveDoNotGrowWithItsIdleSegments(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		const segments, chunksInEach = 64, 16
		p.must(errOf(p.meta.CreateVolume(p.life, volumeSpec("w", segments*chunksInEach*chunkBytes, chunksInEach*chunkBytes))))
		o, err := p.owner.g.open("w", backend.OpenExclusive, nil)
		p.must(err)
		for segment := range int64(segments) {
			p.must(o.write(segment*chunksInEach*chunkBytes, p.data[:blockBytes]))
		}
		before := p.applied()
		p.must(o.moveTo(secondPool))
		if entries := p.applied() - before; entries > 2*segments {
			t.Errorf("the old pool has logged %d entries for %d segments", entries, segments)
		}
	})
}

func TestSegmentsThatChangeLeaveTheirBatch(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		var head view
		var met atomic.Bool
		head = p.openLargeOn(movingChunks{afterSurvey: func(q backend.Survey, chunks []backend.ChunkRef) {
			if q.View == head.ID() && len(chunks) > segmentBytes/chunkBytes && !met.Swap(true) { // too late for the answer
				p.change(head, backend.OpWrite, 3*segmentBytes-blockBytes, 2*blockBytes)
				p.change(head, backend.OpZero, 7*segmentBytes, blockBytes)
			}
		}})
		p.touchAll(head)
		p.must(errOf(p.meta.BeginMove(p.life, head.ID(), secondPool, 0)))
		all, err := p.meta.Misplaced(p.life, head.ID(), secondPool)
		p.must(err)
		calls := 0
		p.must(volume.Opens(func(ctx context.Context, step func(*volume.Volume) error) error {
			calls++
			if calls == 3 { // the batch is next
				p.change(head, backend.OpWrite, 5*segmentBytes, blockBytes)
				p.change(head, backend.OpWrite, manySegments*segmentBytes-blockBytes, blockBytes)
			}
			return head.only(ctx, step)
		}).Move(p.life, all, noProgress))
		p.must(p.meta.EndMove(p.life, head.ID()))
		p.wantWhole(head)
		if alone := calls - 3; !met.Load() || alone != 5 {
			t.Errorf("%d segments of the batch went alone, want the 5 that were changed", alone)
		}
	})
}

func TestEachSegmentOfASwitchHasItsOwnOutcome(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		head := p.openLarge(nil)
		p.touchAll(head)
		steps := p.copyAll(head)[:3]
		p.refused(errOf(p.meta.SwitchCopies(p.life, head.ID(), head.Epoch(), steps[0], steps[0])), backend.ErrInvalid, "ascend")
		p.refused(errOf(p.meta.SwitchCopies(p.life, head.ID(), head.Epoch()-1, steps...)), backend.ErrStaleEpoch, "")
		steps[1].Ticket = 0
		for range 2 {
			p.wantSwitched(head.open, steps, true, false, true)
		}
		p.must(errOf(head.read(segmentBytes, segmentBytes)))
	})
}

func TestNextOwnerCompletesTheFencesOfABatch(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		head, other := p.openLarge(nil), p.owner.g.otherGateway()
		p.touchAll(head)
		steps := p.copyAll(head)
		for _, m := range p.servers[:3] {
			m.stop(false)
		}
		p.refused(errOf(p.meta.SwitchCopies(p.life, head.ID(), head.Epoch(), steps...)), backend.ErrUnreachable, "")
		p.owner.g.crash()
		for _, m := range p.servers[:3] {
			m.start()
		}
		p.must(errOf(p.settle()))
		next, err := other.open("w", backend.OpenTakeOver, nil)
		p.must(err)
		for _, step := range steps {
			for _, old := range step.From.Chunks {
				if fenced, err := p.operator.FindFenced(p.life, old.Copyset, []backend.ChunkID{old.ID}); len(fenced) == 0 {
					t.Errorf("%v of segment %d is not fenced (%v)", old.ID, step.From.Index, err)
				}
			}
		}
		p.must(next.moveTo(secondPool))
		p.wantWhole(view{next, head.data})
	})
}
