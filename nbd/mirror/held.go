package mirror

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/volume/copier"
)

// held is a member's volume that a worker has opened exclusively.
type held struct {
	*gateway.Handle
	w      *worker
	member int
	pairing.Member
}

// hold opens a member's volume, and fences its previous writer. The caller must Release it. The caller must also commit
// before its first write, because only a successful commit proves that the volume was not promoted before the open.
func (w *worker) hold(member int) (*held, error) {
	defer w.storageWatchdog.call()()
	r, began := w.record(), time.Now()
	m := r.Members[member]
	h, err := w.Gateway.Attach(w.ctx, attach.Request{
		Volume: m.Name, Identity: attach.Identity{Volume: m.Volume}, Policy: attach.Policy{EndsOnTakeover: true}, Kind: attach.Task, Client: "mirror",
		Rollback: true, Refusal: fmt.Errorf("%w: its mirror is changing it: see `volume mirror list`", backend.ErrBusy),
		// At a secondary, only a replaced worker can have the volume, and it will release it, so keep trying. At a
		// primary, wait only briefly, for clients that are just closing.
		Again: func(err error) bool {
			return errors.Is(err, backend.ErrBusy) && (r.State != pairing.Primary || time.Since(began) < heartbeat)
		},
	})
	if err != nil {
		return nil, err
	} else if err := h.AwaitClaim(w.ctx); err != nil {
		h.Release()
		return nil, err
	}
	return &held{h, w, member, m}, nil
}

// group is a set of held members, usually all members of a mirror.
type group []*held

// holdAll holds all members of the mirror while do runs.
func (w *worker) holdAll(do func(group) error) error {
	var all group
	for i := range w.record().Members {
		h, err := w.hold(i)
		if err != nil {
			return err
		}
		defer h.Release()
		all = append(all, h)
	}
	return do(all)
}

// commit is like worker.commit, but the update fails if any of the volumes was opened again since hold.
func (g group) commit(change func(*pairing.Update)) error {
	return g[0].w.commit(func(u *pairing.Update) {
		u.Epochs = map[backend.VolumeID]backend.Epoch{}
		for _, h := range g {
			u.Epochs[h.Volume] = h.Epoch()
		}
		change(u)
	})
}

// seal makes a snapshot of each volume, with the name and time of as. A replaced worker could otherwise give that name
// to another worker's unfinished data, so the snapshots stay hidden until the commit has shown that this worker's epochs
// are still current. change edits the record in that same commit.
func (g group) seal(as pairing.Snapshot, change func(r *pairing.Record, m *pairing.Member, version uint32)) error {
	w := g[0].w
	defer w.storageWatchdog.call()()
	var names []string
	for _, h := range g {
		names = append(names, h.Name+"@"+w.record().SealName())
	}
	made, err := w.Gateway.CreateSnapshots(w.ctx, names)
	if err != nil {
		return err
	}
	return g.commit(func(u *pairing.Update) {
		u.Seal = map[backend.VolumeID]pairing.Snapshot{}
		for i, h := range g {
			m := &u.Record.Members[h.member]
			u.Seal[made[i].ID], m.Partial, m.Equals = as, pairing.Partial{}, versionOf(made[i])
			change(&u.Record, m, versionOf(made[i]))
		}
	})
}

// grow enlarges the volume to size, unless it is at least that large.
func (h *held) grow(size int64) error {
	if size <= h.Info().Size {
		return nil
	} else if err := (group{h}).commit(func(u *pairing.Update) { u.Sizes = map[backend.VolumeID]int64{h.Volume: size} }); err != nil {
		return err
	}
	return h.w.Gateway.RenewNow(h.w.ctx, h.Name)
}

// rewind makes the volume durably equal to its snapshot to, or empty if to is the zero value. The part beyond the
// snapshot's size is zeroed last, because a rollback restores whole chunks, including what they held beyond that size.
func (h *held) rewind(to backend.VolumeInfo) error {
	defer h.w.storageWatchdog.call()()
	if err := h.recordPartial(pairing.Partial{}, 0); err != nil {
		return err
	}
	if err := h.rollBack(to); err != nil {
		return err
	}
	return h.emptyFrom(to.Size)
}

// recordPartial records that the volume is about to be changed as p describes, and so no longer equals any snapshot. It must be
// called before the change. It fails unless the store has space for room more bytes.
func (h *held) recordPartial(p pairing.Partial, room int64) error {
	return group{h}.commit(func(u *pairing.Update) {
		m := &u.Record.Members[h.member]
		m.Partial, m.Equals, u.Room = p, 0, room
	})
}

func (h *held) rollBack(to backend.VolumeInfo) error {
	w := h.w
	if to.ID == 0 {
		return h.Rewind(w.ctx, nil, w.progress)
	}
	if differs, err := w.differs(w.ctx, h.Handle, to); err != nil || !differs {
		return err
	}
	snapshot, err := w.read(w.ctx, to.Name, to.ID)
	if err != nil {
		return err
	}
	defer snapshot.Release()
	return h.Rewind(w.ctx, snapshot, w.progress)
}

// emptyFrom zeroes the volume from off to its end. Even a range that was just added by growth may hold data, from before
// a restore of the metadata.
func (h *held) emptyFrom(off int64) error {
	return copier.Job{
		From: copier.Checkpoint{Next: off}, End: h.Info().Size, Piece: maxData, Depth: depth, Zero: h.Zero,
		List: func(ctx context.Context, off, length int64) ([]copier.Extent, error) {
			all, err := copier.WithoutHoles(h.Extents(ctx, off, length, extentPage, nil))
			for i := range all {
				all[i].Kind = max(all[i].Kind, copier.Zeros)
			}
			return all, err
		},
		Commit: func(ctx context.Context, _ copier.Checkpoint) error { return h.Flush(ctx) },
	}.RunCounted(h.w.ctx, h.w.progress)
}

// discardUnfinished rolls all volumes back to the last complete round. If some of them already have the snapshot of the
// unfinished round, it removes that too. Snapshots that users have made stay.
func (g group) discardUnfinished() error {
	w := g[0].w
	if w.onlySends() {
		return nil
	}
	r := w.record()
	all, err := w.histories(w.ctx, r)
	for i := 0; i < len(g) && err == nil; i++ {
		err = g[i].rewind(all[i].at(r.Members[i].Shown))
	}
	if err == nil {
		w.prune(w.ctx, r, all, func(i int, v backend.VolumeInfo) bool { return isRound(i, v) && versionOf(v) > r.Members[i].Shown })
	}
	return err
}
