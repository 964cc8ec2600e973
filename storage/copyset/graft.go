package copyset

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
)

// Adopt adds a snapshot from another pool to the versions of its volume, if these have the given serial. It returns whether
// they have the snapshot now, and their serial. With nil it only asks. Only the leader serves it.
func (r *Replica) Adopt(ctx context.Context, snapshot backend.VolumeID, serial *uint64) (has bool, now uint64, err error) {
	if err = backend.CheckSnapshotID(snapshot); err == nil && serial != nil {
		err = r.prop.commit(ctx, state.KindAdopt, 0, state.EncodeAdoption(snapshot, *serial))
	} else if r.lead.Load() == nil {
		err = r.notLeader()
	}
	volume, version := snapshot.Split()
	v, _ := r.state.Layers.VersionsOf(volume)
	return v.Has(version), v.Serial, err
}

// Graft writes blocks of an adopted snapshot. Only the leader serves it.
func (r *Replica) Graft(ctx context.Context, g backend.Graft) error {
	if r.lead.Load() == nil {
		return r.notLeader()
	} else if r.writes.full.Load() {
		return fmt.Errorf("%w: %v takes no copies until space is freed on its chunkservers", backend.ErrNoSpace, r.opts.ID)
	} else if err := cmp.Or(g.Check(), r.checkStateRoom()); err != nil {
		return err
	}
	volume, _ := g.Snapshot.Split()
	if err := r.checkClaim(ctx, volume, g.Chunk, true); errors.Is(err, backend.ErrDenied) {
		return fmt.Errorf("%w: the copy has switched, or was given up: %v", backend.ErrConflict, err)
	} else if err != nil {
		return err
	}
	return r.prop.commit(ctx, state.KindGraft, 0, state.EncodeGraft(g))
}
