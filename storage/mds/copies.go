package mds

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// A move fills a copy of each segment from snapshots, oldest first. The MDS first makes a transient snapshot, which
// users do not see. For each snapshot, the copysets of the copy adopt its version, and a gateway then writes the
// changed blocks into that layer. Snapshots cannot change, so such a write is correct however late it arrives, and
// needs no epoch.
//
// The record of a copy names the snapshot that it has and the one that it is getting, and keeps both from being
// removed. That is the whole checkpoint of a move: any gateway can continue it, and a crash costs only the steps that are
// under way.

// advance serves AdvanceCopies of backend.MovePlanner.
func (m *mover) advance(ctx context.Context, asked []backend.MoveAdvance) (steps []backend.MoveStep, err error) {
	id := asked[0].Volume
	if err := m.fenceSpare(ctx, id); err != nil {
		return nil, err
	}
	defer m.segments.wakeReaper()
	var due []backend.MoveStep
	var cloned bool
	err = m.changeMoving(ctx, id, func(tx store.Txn, v *store.Volume) (err error) {
		cloned, due = v.Origin != nil, nil
		steps, err = each.Try(asked[:min(len(asked), mostSegments(v))], func(a backend.MoveAdvance) (backend.MoveStep, error) {
			step, rests, err := m.plan(tx, v, a)
			if errors.Is(err, errNoMoveNeeded) {
				return backend.MoveStep{}, nil
			} else if !rests {
				due = append(due, step)
			}
			return step, err
		})
		return err
	})
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(due, func(step backend.MoveStep) bool { return step.Next == 0 && (asked[0].Bulk || step.Since == 0) }) {
		if err := m.segments.cutTransient(ctx, id); err != nil {
			return nil, err
		}
		return m.advance(ctx, asked)
	}
	if err := m.announce(ctx, id, cloned, due); err != nil {
		return nil, fmt.Errorf("%w: tell the new pool of the volume's snapshots: %v", backend.ErrUnreachable, err)
	}
	return steps, nil
}

// announce prepares the copysets of copies for their steps. Each copyset hears each piece of news once.
func (m *mover) announce(ctx context.Context, id backend.VolumeID, cloned bool, steps []backend.MoveStep) (err error) {
	ctx, cancel := context.WithTimeout(ctx, m.timeout)
	defer cancel()
	type news struct {
		next uint32
		base bool
	}
	hearers := map[news][]backend.ChunkRef{}
	for _, step := range steps {
		n := news{step.Next, cloned && step.Since == 0}
		hearers[n] = append(hearers[n], step.To.Chunks...)
	}
	for _, n := range slices.SortedFunc(maps.Keys(hearers), func(a, b news) int { return cmp.Compare(a.next, b.next) }) {
		if n.base {
			err = m.adopt(ctx, id.At(backend.CloneBase), n.next, hearers[n])
		}
		if err == nil && n.next == 0 { // the switch may follow
			err = m.tellRemovals(ctx, id, hearers[n])
		} else if err == nil {
			err = m.adopt(ctx, id.At(n.next), n.next, hearers[n])
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// fenceSpare is clearSpare, but does nothing if this MDS has just fenced the spare chunks. The next switch turns them into waste.
func (m *mover) fenceSpare(ctx context.Context, id backend.VolumeID) error {
	spare, err := m.spareOf(ctx, id)
	if err != nil || spare.State == store.SpareReplaced && uint64(spare.Chunks[0].ID) == m.lastFenced.Load() {
		return err
	}
	return m.clearSpare(ctx, id)
}

// plan stores the next step of a copy. rests says that the copy already has all that a.Bulk asks for.
func (m *mover) plan(tx store.Txn, v *store.Volume, a backend.MoveAdvance) (step backend.MoveStep, rests bool, err error) {
	from, c, err := m.copyOf(tx, v, store.SegmentID{Volume: v.ID, Index: a.Index})
	if err != nil {
		return step, false, err
	}
	before := c
	if a.Done == c.Ticket && c.Next != 0 {
		c.Since, c.Next = c.Next, 0
	}
	born, err := store.Birth(tx, c.At(), from.Chunks)
	snapshots, listErr := store.SnapshotsOf(tx, v.ID)
	for _, s := range snapshots {
		if c.Next != 0 || rests {
			break
		}
		rests = a.Bulk && s.Version == c.Since && s.Transient
		if s.Version > c.Since && s.Ready() && born <= s.LastChunk {
			c.Next = s.Version
		}
	}
	if err = cmp.Or(err, listErr); err == nil && (c.Ticket == 0 || c.Next != before.Next) {
		err = store.PutCopy(tx, &c)
	}
	return backend.MoveStep{From: from, To: c.Segment, Since: c.Since, Next: c.Next, Ticket: c.Ticket, Batch: m.batchOf(v)}, rests, err
}

// copyOf returns a misplaced segment and its copy in the pool of the volume. A new copy has no ticket, and is not stored yet.
func (m *mover) copyOf(tx store.Txn, v *store.Volume, at store.SegmentID) (from backend.Segment, c store.Copy, err error) {
	from.Index = at.Index
	from.Chunks, err = store.GetSegment(tx, at)
	switch {
	case err != nil:
		return from, c, err
	case from.Chunks == nil || v.MovingFrom == "" || m.cluster.IsIn(v.Pool, from.Chunks):
		return from, c, errNoMoveNeeded
	}
	c, err = store.GetCopy(tx, at)
	if err = cmp.Or(err, m.checkMovable(tx, v)); err != nil || c.Chunks != nil && m.cluster.IsIn(v.Pool, c.Chunks) {
		return from, c, err
	} else if c.Chunks != nil {
		err = store.DiscardCopy(tx, c)
	}
	c.Since, c.Next, c.Ticket = 0, 0, 0
	if err == nil {
		c.Chunks, err = m.segments.newChunks(tx, v, at.Index)
	}
	return from, c, err
}

// adopt announces a snapshot to the copysets of copies. A late call must not bring a removed snapshot back. So adopt
// fetches each copyset's serial number, checks that the snapshot next still exists, and sends the number back. The
// copyset accepts only if it has heard of no removal in between.
func (m *mover) adopt(ctx context.Context, snapshot backend.VolumeID, next uint32, chunks []backend.ChunkRef) error {
	volume, _ := snapshot.Split()
	return eachCopyset(chunks, func(copyset backend.CopysetID, _ []backend.ChunkID) error {
		for serial := (*uint64)(nil); ; {
			has, now, err := m.fences.Adopt(ctx, copyset, snapshot, serial)
			serial = &now
			if err == nil && !has {
				err = m.db.View(ctx, func(tx store.Txn) error {
					_, _, err := readySnapshot(tx, volume.At(next))
					return err
				})
			}
			if err != nil || has {
				return err
			}
		}
	})
}

// tellRemovals tells the copysets of some chunks which snapshots of a volume are left. The reaper does not reach them,
// because it tells only the copysets of the volume's segments.
func (m *mover) tellRemovals(ctx context.Context, id backend.VolumeID, chunks []backend.ChunkRef) error {
	step, err := store.Read(ctx, m.db, func(tx store.Txn) (step backend.SnapshotStep, _ error) {
		v, err := store.GetVolume(tx, id)
		if err != nil {
			return step, err
		}
		all, err := store.SnapshotsOf(tx, id)
		step = (backend.SnapshotStep{Kind: backend.StepKeep, Volume: id, Version: max(v.Version, 1) - 1})
		if v.Origin != nil {
			step.Keep = []uint32{backend.CloneBase}
		}
		for _, s := range all {
			if s.Creating && !s.Removed || len(step.Keep) == backend.MaxSnapshots { // a step for its version would spoil the cut
				step.Version = s.Version - 1
				break
			} else if !s.Removed || s.Clones > 0 {
				step.Keep = append(step.Keep, s.Version)
			}
		}
		return step, cmp.Or(err, checkAccepted(tx))
	})
	if err != nil || step.Version == 0 {
		return err
	}
	return eachCopyset(chunks, func(copyset backend.CopysetID, _ []backend.ChunkID) error {
		last, _ := m.told.Load(copyset)
		if told, ok := last.(toldStep); ok && time.Since(told.at) < retellAfter && reflect.DeepEqual(told.step, step) {
			return nil
		}
		err := m.fences.Step(ctx, copyset, step)
		if err == nil {
			m.told.Store(copyset, toldStep{step, time.Now()})
		}
		return err
	})
}

// The segments of a volume share their copysets, which would otherwise log the same step for each segment. A step is still
// repeated after retellAfter, because its answer also shows that the pool works.
const retellAfter = 100 * time.Millisecond

// toldStep is a step that a copyset has taken.
type toldStep struct {
	step backend.SnapshotStep
	at   time.Time
}

// useCopy reports whether a segment may switch to its copy. A refusal invalidates the ticket, because a repetition of
// the call may arrive after the owner has continued to write to the old chunks.
func (m *mover) useCopy(tx store.Txn, v *store.Volume, to backend.Segment, ticket uint64) (bool, error) {
	c, err := store.GetCopy(tx, store.SegmentID{Volume: v.ID, Index: to.Index})
	if err != nil || c.Ticket != ticket || !slices.Equal(c.Chunks, to.Chunks) {
		return false, err
	}
	snapshots, err := store.SnapshotsOf(tx, v.ID)
	lacks := c.Since == 0 || slices.ContainsFunc(snapshots, func(s store.Snapshot) bool { return s.Version > c.Since && !s.Removed })
	if err != nil || !lacks && m.cluster.IsIn(v.Pool, c.Chunks) && checkAccepted(tx) == nil {
		return true, err
	}
	return false, store.PutCopy(tx, &c)
}

// discardCopies turns the copies of a volume into waste, unless allowed returns an error. It needs no chunkserver.
func (m *mover) discardCopies(ctx context.Context, id backend.VolumeID, allowed func(*store.Volume) error) error {
	defer waits.Wake(m.wasted)
	next := func(tx store.Txn) ([]store.Copy, error) { return store.CopiesOf(tx, id, deleteBatch) }
	for {
		if left, err := store.Read(ctx, m.db, next); err != nil || len(left) == 0 {
			return err
		}
		err := m.db.Update(ctx, func(tx store.Txn) error {
			v, err := store.GetVolume(tx, id)
			if err != nil {
				return err
			}
			copies, err := next(tx)
			for _, c := range copies {
				err = cmp.Or(err, store.DiscardCopy(tx, c))
			}
			return cmp.Or(err, allowed(v))
		})
		if err != nil {
			return err
		}
	}
}

// dropTransients removes the snapshots that a move has made. Those that a copy pins stay hidden.
func dropTransients(tx store.Txn, id backend.VolumeID) error {
	all, err := store.SnapshotsOf(tx, id)
	for _, s := range all {
		if s.Transient && s.Ready() {
			s.Drop()
			err = cmp.Or(err, store.PutSnapshot(tx, &s))
		}
	}
	return err
}
