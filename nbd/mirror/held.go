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

// held is a volume that a worker has for itself.
type held struct {
	*gateway.Handle
	w      *worker
	member int
	pairing.Member
}

// hold opens a member, and fences whoever had it. The caller must Release it, and must commit before its first write: only
// that proves that the volume was not promoted before the open.
func (w *worker) hold(member int) (*held, error) {
	defer w.storage.call()()
	r, began := w.record(), time.Now()
	m := r.Members[member]
	h, err := w.Gateway.Attach(w.ctx, attach.Request{
		Volume: m.Name, Identity: attach.Identity{Volume: m.Volume}, Policy: attach.Policy{Ends: true}, Kind: attach.Task, Client: "mirror",
		Rollback: true, Refusal: fmt.Errorf("%w: its mirror is changing it: see `volume mirror list`", backend.ErrBusy),
		// Only a former worker can have a secondary, and will let go. The clients of a primary get a moment to finish closing.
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

// group has all members of a mirror.
type group []*held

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

// commit makes an update that fails if anybody else has opened one of the volumes.
func (g group) commit(change func(*pairing.Update)) error {
	return g[0].w.commit(func(u *pairing.Update) {
		u.Epochs = map[backend.VolumeID]backend.Epoch{}
		for _, h := range g {
			u.Epochs[h.Volume] = h.Epoch()
		}
		change(u)
	})
}

// seal makes a snapshot of each volume. It is hidden until an update has proved that it shows only this worker's writes.
func (g group) seal(as pairing.Snapshot, change func(r *pairing.Record, m *pairing.Member, version uint32)) error {
	w := g[0].w
	defer w.storage.call()()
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

// grow gives the volume at least a size.
func (h *held) grow(size int64) error {
	if size <= h.Info().Size {
		return nil
	} else if err := (group{h}).commit(func(u *pairing.Update) { u.Sizes = map[backend.VolumeID]int64{h.Volume: size} }); err != nil {
		return err
	}
	return h.w.Gateway.RenewNow(h.w.ctx, h.Name)
}

// rewind makes the volume durably equal to one of its snapshots or, for the zero value, empty. The end is zeroed last,
// because a rollback restores whole chunks, with whatever they had beyond the snapshot's size.
func (h *held) rewind(to backend.VolumeInfo) error {
	defer h.w.storage.call()()
	if err := h.holds(pairing.Partial{}, 0); err != nil {
		return err
	}
	if err := h.rollBack(to); err != nil {
		return err
	}
	return h.emptyFrom(to.Size)
}

// holds notes what the volume will hold, before it is changed. It fails unless the store has room for so many more bytes.
func (h *held) holds(p pairing.Partial, room int64) error {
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

// emptyFrom zeroes the end of the volume. Even a part that has just been added may have data, from before a restore of the metadata.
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

// discardUnfinished takes all volumes back to the last complete round. Some of them may have the snapshot of the next one,
// which goes too. The snapshots of users stay.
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
