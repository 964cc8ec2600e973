package mds

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// A snapshot on a cluster must show one moment, although its volume is spread over many copysets. So it is made in two
// rounds over these copysets, which together are a cut. A copyset takes the second step only if the volume has not
// changed there since the first. All of them thus keep what they had between the rounds.

// SnapshotKeeper is what snapshots need of the chunkservers: see remote.Chunks.
type SnapshotKeeper interface {
	Versions(ctx context.Context, copyset backend.CopysetID, volumes []backend.VolumeID) (map[backend.VolumeID]uint32, error)
	Step(ctx context.Context, copyset backend.CopysetID, step backend.SnapshotStep) error
}

const (
	// stepsAtOnce bounds the calls of one round that are under way.
	stepsAtOnce = 256
	// maxGroup bounds the volumes of one cut.
	maxGroup = 256
)

// cut is one attempt to make snapshots of several volumes at one moment.
type cut struct {
	names []string
	// request is the request id in hex, which all attempts share. It is "" if the call is not repeated.
	request string
	// transient says that a move makes the snapshots for itself.
	transient bool
	// volumes and snapshots are in the order of names.
	volumes   []backend.VolumeID
	snapshots []backend.VolumeInfo
	copysets  map[backend.VolumeID][]backend.CopysetID
}

// CutSnapshots tries once to make snapshots on a cluster, as backend.Snapshots describes it. After
// ErrUnreachable, another try may succeed. See WithRequest.
func (m *MDS) CutSnapshots(ctx context.Context, names []string) ([]backend.VolumeInfo, error) {
	return m.tryCut(ctx, &cut{names: names})
}

// cutTransient serves CutTransient of backend.MovePlanner.
func (m *MDS) cutTransient(ctx context.Context, id backend.VolumeID) error {
	v, err := store.Read(ctx, m.db, func(tx store.Txn) (*store.Volume, error) { return store.GetVolume(tx, id) })
	if err == nil {
		_, err = m.tryCut(ctx, &cut{names: []string{v.Name + "@move-" + m.now().UTC().Format("20060102-150405.000000")}, transient: true})
	}
	return err
}

func (m *MDS) tryCut(ctx context.Context, c *cut) ([]backend.VolumeInfo, error) {
	if m.snapshots == nil {
		return nil, fmt.Errorf("%w: this MDS has no chunkservers to keep snapshots", backend.ErrNotSupported)
	}
	if err := m.AwaitWitnesses(ctx); err != nil {
		return nil, err
	}
	if id, named := ctx.Value(requestKey{}).(store.RequestID); named {
		c.request = hex.EncodeToString(id[:])
	}
	if err := m.db.View(ctx, c.lookUp); err != nil {
		return nil, err
	}
	if len(c.snapshots) == len(c.names) {
		return c.snapshots, nil
	}
	err := m.runCut(ctx, c)
	if errors.Is(err, backend.ErrClosed) {
		// Keep only ErrClosed: a copyset's error would hide that the next MDS can help.
		err = fmt.Errorf("%w: no snapshot was made: %v", backend.ErrClosed, err)
	} else if errors.Is(err, backend.ErrConflict) || errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("%w: no snapshot was made: try again, and see `cluster status`: %v", backend.ErrUnreachable, err)
	}
	if err != nil {
		m.wakeReaper()
		return nil, err
	}
	if !c.transient {
		m.log.Info("snapshots created", "names", c.names)
	}
	return c.snapshots, nil
}

// lookUp finds the volumes, and the snapshots that an earlier try has made.
func (c *cut) lookUp(tx store.Txn) error {
	c.volumes, c.snapshots = nil, nil
	if len(c.names) > maxGroup {
		return fmt.Errorf("%w: %d snapshots at one moment: at most %d", backend.ErrInvalid, len(c.names), maxGroup)
	}
	for _, name := range c.names {
		v, snapshot, err := volumeOfSnapshot(tx, name)
		if err != nil {
			return fmt.Errorf("create snapshot %.80q: %w", name, err)
		}
		if slices.Contains(c.volumes, v.ID) {
			return fmt.Errorf("%w: volume %q is named twice", backend.ErrInvalid, v.Name)
		}
		c.volumes = append(c.volumes, v.ID)
		all, err := store.SnapshotsOf(tx, v.ID)
		if err != nil {
			return err
		}
		for _, s := range all {
			if s.Named() && s.Name == snapshot && s.Request == c.request && c.request != "" {
				c.snapshots = append(c.snapshots, s.Info(v))
			}
		}
	}
	return nil
}

// takeTurn waits until no other cut has a volume, and reserves it. It returns false if ctx ends first.
func (m *MDS) takeTurn(ctx context.Context, id backend.VolumeID) bool {
	return waits.PollFor(ctx, func() bool {
		_, busy := m.cutting.LoadOrStore(id, nil)
		return !busy
	}) == nil
}

func (m *MDS) runCut(ctx context.Context, c *cut) (err error) {
	rounds, cancel := context.WithTimeout(ctx, m.scale.Volume().Cut)
	defer cancel()
	for _, id := range slices.Sorted(slices.Values(c.volumes)) { // In another order, two cuts could wait for each other.
		if !m.takeTurn(rounds, id) {
			return fmt.Errorf("%w: another snapshot of %v is being made", backend.ErrConflict, id)
		}
		defer m.cutting.Delete(id)
	}
	earlier := cut{names: c.names, request: c.request} // It may have had the turn before.
	if err := m.db.View(ctx, earlier.lookUp); err != nil || len(earlier.snapshots) == len(c.names) {
		c.snapshots = earlier.snapshots
		return err
	}
	if c.copysets, err = m.copysetsOf(ctx, c.volumes); err != nil {
		return err
	}
	// If a copyset has no leader, this fails before any write has had to wait.
	used, err := m.usedVersions(rounds, slices.Concat(slices.Collect(maps.Values(c.copysets))...), c.volumes)
	if err != nil {
		return err
	}
	if err := m.db.Update(ctx, func(tx store.Txn) error { return m.beginCut(tx, c, used) }); err != nil {
		return err
	}
	for _, kind := range []backend.StepKind{backend.StepPrepare, backend.StepCut} {
		if err := m.sendSteps(rounds, c.steps(kind), c.copysets); err != nil {
			return err
		}
		if c.transient && kind == backend.StepPrepare && len(c.copysets[c.volumes[0]]) > 0 {
			// The copysets have now used up the version, so after a restore no user's snapshot can get it and be
			// mistaken for a transient one.
			if err := m.mover.fence(rounds, []backend.ChunkRef{transientMark(c.snapshots[0].ID, c.copysets[c.volumes[0]][0])}); err != nil {
				return err
			}
		}
	}
	return m.finishCut(ctx, c)
}

// copysetsOf returns the copysets of each volume, in order.
func (m *MDS) copysetsOf(ctx context.Context, volumes []backend.VolumeID) (map[backend.VolumeID][]backend.CopysetID, error) {
	of := make(map[backend.VolumeID][]backend.CopysetID)
	for _, id := range volumes {
		seen := make(map[backend.CopysetID]struct{})
		err := m.eachPage(ctx, id, func(page []backend.Segment) error {
			for _, s := range page {
				for _, chunk := range s.Chunks {
					seen[chunk.Copyset] = struct{}{}
				}
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
		of[id] = slices.Sorted(maps.Keys(seen))
	}
	return of, nil
}

// usedVersions returns the highest version that the copysets know of each of some volumes, or of all. After a restore,
// these may be above the versions in the metadata.
func (m *MDS) usedVersions(ctx context.Context, copysets []backend.CopysetID, volumes []backend.VolumeID) (map[backend.VolumeID]uint32, error) {
	var mu sync.Mutex
	used := make(map[backend.VolumeID]uint32)
	var calls errgroup.Group
	calls.SetLimit(stepsAtOnce)
	for _, copyset := range slices.Compact(slices.Sorted(slices.Values(copysets))) {
		calls.Go(func() error {
			newest, err := m.snapshots.Versions(ctx, copyset, volumes)
			mu.Lock()
			defer mu.Unlock()
			for id, version := range newest {
				used[id] = max(used[id], version)
			}
			return err
		})
	}
	return used, calls.Wait()
}

// beginCut notes the snapshots before any copyset hears of them, so that the reaper finds what a failure
// leaves.
func (m *MDS) beginCut(tx store.Txn, c *cut, used map[backend.VolumeID]uint32) error {
	if err := checkAccepted(tx); err != nil {
		return err
	}
	c.snapshots = nil
	for i, name := range c.names {
		if _, err := abandonUnfinished(tx, c.volumes[i]); err != nil {
			return err
		}
		info, err := m.beginSnapshot(tx, name, used[c.volumes[i]], c.transient)
		if err != nil {
			return fmt.Errorf("create snapshot %.80q: %w", name, err)
		}
		if volume, _ := info.ID.Split(); volume != c.volumes[i] {
			return fmt.Errorf("%w: the volume of %q was renamed", backend.ErrConflict, name)
		}
		c.snapshots = append(c.snapshots, info)
	}
	return nil
}

// checkAccepted returns ErrBusy while restored metadata may lack segments and snapshots that somebody wants
// back.
func checkAccepted(tx store.Txn) error {
	restored, err := store.GetRestored(tx)
	if err == nil && restored != nil {
		err = fmt.Errorf("%w: the metadata were restored, and snapshots wait for `curve-nbd mds accept-restore`", backend.ErrBusy)
	}
	return err
}

func (c *cut) steps(kind backend.StepKind) (steps []backend.SnapshotStep) {
	for _, info := range c.snapshots {
		volume, version := info.ID.Split()
		steps = append(steps, backend.SnapshotStep{Kind: kind, Volume: volume, Version: version})
	}
	return steps
}

// sendSteps sends each step to all copysets of its volume. It continues if some fail, because the others may be holding
// writes until they get the step.
func (m *MDS) sendSteps(ctx context.Context, steps []backend.SnapshotStep, to map[backend.VolumeID][]backend.CopysetID) error {
	var calls errgroup.Group
	calls.SetLimit(stepsAtOnce)
	for _, step := range steps {
		for _, copyset := range to[step.Volume] {
			calls.Go(func() error { return m.snapshots.Step(ctx, copyset, step) })
		}
	}
	return calls.Wait()
}

// finishCut makes the snapshots visible. They include all segments that exist now. It fails if one of these is on a
// copyset that has not taken part in the cut.
func (m *MDS) finishCut(ctx context.Context, c *cut) error {
	last, err := m.LastChunkID(ctx)
	if err != nil {
		return err
	}
	if last > backend.MaxLayeredChunk {
		return fmt.Errorf("%w: the ids of this cluster's chunks have become too high for snapshots", backend.ErrNotSupported)
	}
	now, err := m.copysetsOf(ctx, c.volumes)
	if err != nil {
		return err
	}
	if !maps.EqualFunc(now, c.copysets, slices.Equal) {
		return fmt.Errorf("%w: a volume has spread to more copysets", backend.ErrConflict)
	}
	return m.db.Update(ctx, func(tx store.Txn) error {
		for i, info := range c.snapshots {
			v, s, err := store.GetSnapshot(tx, info.ID)
			if errors.Is(err, backend.ErrNotFound) || err == nil && s.Removed {
				err = fmt.Errorf("%w: %q was given up", backend.ErrConflict, info.Name)
			}
			if err != nil {
				return err
			}
			if v.Origin != nil && v.Origin.FlatFrom > s.Version { // it may have changed without FlagClone since
				return fmt.Errorf("%w: %q was flattened meanwhile", backend.ErrConflict, v.Name)
			}
			s.Creating, s.Size, s.LastChunk, s.Request = false, v.Size, last, c.request
			s.Hidden, s.Transient = s.Hidden || c.transient, c.transient
			if v.Mirror.Secondary && !s.Hidden { // It was demoted meanwhile.
				return pairing.ErrSecondary
			} else if c.transient {
				if v.MovingFrom == "" { // nothing would remove it
					return errNoMoveNeeded
				}
				if err := store.ClaimForMoves(tx); err != nil {
					return err
				}
			}
			c.snapshots[i] = s.Info(v)
			if err := store.PutSnapshot(tx, s); err != nil {
				return err
			}
		}
		return checkAccepted(tx)
	})
}
