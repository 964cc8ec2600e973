package mds

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// The record of a mirror lists its volumes and their role: see package pairing. Each volume's record repeats the part
// that concerns its clients. putMirror writes both, which keeps them consistent.

var _ pairing.Store = (*MDS)(nil)

// PutMirror changes a mirror together with its volumes. It is for the gateway.
func (m *MDS) PutMirror(ctx context.Context, u pairing.Update) (stored backend.Record, _ error) {
	if err := cmp.Or(u.Record.Check(), m.AwaitWitnesses(ctx)); err != nil {
		return stored, err
	} else if err := m.markDemotion(ctx, u); err != nil {
		return stored, err
	}
	key, errTried := pairing.Prefix+u.Record.ID, errors.New("the update would succeed")
	err := m.db.Update(ctx, func(tx store.Txn) (err error) {
		if stored, err = store.GetRecord(tx, key); err != nil {
			return err
		}
		if old, err := pairing.Decode(stored); err == nil && old.Nonce == u.Record.Nonce || u.Remove && stored.Version == 0 {
			return nil
		} else if stored.Version != u.Version {
			return fmt.Errorf("the mirror was %w", backend.ErrConflict)
		} else if err := m.updateMirror(tx, u); err != nil || u.Try {
			return cmp.Or(err, errTried)
		}
		stored, err = store.GetRecord(tx, key)
		return err
	})
	stored = m.db.keys.Unseal(stored)
	if errors.Is(err, errTried) {
		return stored, nil
	} else if len(u.Epochs) > 0 {
		m.wakeReaper()
	}
	return stored, err
}

func (m *MDS) updateMirror(tx store.Txn, u pairing.Update) error {
	if err := checkAccepted(tx); err != nil {
		return err
	} else if len(u.Create) > len(u.Record.Members) {
		return fmt.Errorf("%w: more new volumes than the mirror has", backend.ErrInvalid)
	}
	r := u.Record
	r.Members = slices.Clone(r.Members)
	for i, spec := range u.Create {
		v, err := m.addSecondary(tx, r.ID, spec, u.Room)
		if err != nil {
			return fmt.Errorf("create volume %.80q: %w", spec.Name, err)
		}
		r.Members[i].Volume = v.ID
	}
	for _, member := range r.Members {
		v, err := store.GetVolume(tx, member.Volume)
		if err != nil {
			return err
		} else if err := m.updateMember(tx, v, u); err != nil {
			return fmt.Errorf("volume %q: %w", v.Name, err)
		}
	}
	if u.Remove {
		return removeMirror(tx, r)
	}
	return putMirror(tx, r)
}

func (m *MDS) addSecondary(tx store.Txn, mirror string, spec backend.VolumeSpec, room int64) (*store.Volume, error) {
	name, err := store.CleanName(spec.Name)
	if err = cmp.Or(err, spec.Geometry.Validate()); err != nil {
		return nil, err
	}
	return m.addVolume(tx, name, func(_ store.Txn, v *store.Volume) (bool, error) {
		v.Size, v.Geometry, v.Pool, v.Mirror = spec.Size, spec.Geometry, backend.PoolKey(spec.Pool), store.Membership{ID: mirror, Secondary: true}
		return spec.Encrypt, cmp.Or(store.CheckSize(v.Size, v.Geometry), m.CheckRoom(v.Pool, room))
	})
}

// updateMember does the part of an update that only the owner of a volume may ask for.
func (m *MDS) updateMember(tx store.Txn, v *store.Volume, u pairing.Update) error {
	epoch, owned := u.Epochs[v.ID]
	secondary := u.Record.State != pairing.Primary && !u.Remove
	switch {
	case v.State != backend.VolumeActive:
		return fmt.Errorf("%w: it was removed", backend.ErrNotFound)
	case v.Mirror.ID != "" && v.Mirror.ID != u.Record.ID:
		return fmt.Errorf("%w: it has another mirror: see `volume mirror list`", backend.ErrExists)
	case !owned && secondary == v.Mirror.Secondary:
		return nil
	case v.RollingBack:
		return backend.ErrRollingBack
	}
	err := checkEpoch(v, epoch)
	if err == nil && secondary && !v.Mirror.Secondary { // A reader may have come since the open.
		err = m.checkUnused(tx, v, v.Lease.Owner())
	}
	if err == nil && u.Room > 0 {
		err = m.CheckSpace(v.Pool, u.Room)
	}
	if size := u.Sizes[v.ID]; err == nil && size > v.Size {
		err = cmp.Or(store.CheckSize(size, v.Geometry), grow(tx, v, size), store.PutVolume(tx, v))
	}
	return cmp.Or(err, m.publishMirrorSnapshot(tx, v, u.Seal))
}

// publishMirrorSnapshot makes a hidden snapshot of a volume visible, and removes those that failed attempts have left.
func (m *MDS) publishMirrorSnapshot(tx store.Txn, v *store.Volume, as map[backend.VolumeID]pairing.Snapshot) error {
	for id, want := range as {
		if of, _ := id.Split(); of != v.ID {
			continue
		}
		_, s, err := readySnapshot(tx, id)
		if err = cmp.Or(err, store.CheckSnapshotName(want.Name)); err != nil {
			return err
		}
		named, err := m.infosOfSnapshots(tx, v)
		if slices.ContainsFunc(named, func(other backend.VolumeInfo) bool { return other.Name == v.Name+"@"+want.Name }) {
			err = fmt.Errorf("%w: another snapshot %s: remove it", backend.ErrExists, want.Name)
		}
		s.Name, s.CreatedAt, s.Hidden = want.Name, want.Time, false
		if err = cmp.Or(err, m.checkUnlocked(s), store.PutSnapshot(tx, s)); err != nil {
			return err
		}
	}
	all, err := store.SnapshotsOf(tx, v.ID)
	for _, s := range all {
		if err == nil && s.Ready() && s.Hidden && pairing.IsSealName(s.Name) {
			s.Drop()
			err = store.PutSnapshot(tx, &s)
		}
	}
	return err
}

// putMirror stores a record, and what follows from it for its volumes.
func putMirror(tx store.Txn, r pairing.Record) error {
	for i := range r.Members {
		member := &r.Members[i]
		v, err := store.GetVolume(tx, member.Volume)
		if err != nil {
			return err
		}
		if r.State == pairing.Primary || r.State == pairing.Doubtful { // Clients may write, or may have written.
			member.Equals = 0
		}
		next := store.Membership{ID: r.ID, Secondary: r.State != pairing.Primary}
		member.Name = v.Name
		if !next.Secondary {
			next.Term = cmp.Or(v.Mirror.Term, 1+rand.N[uint64](demotionBit-1))
		} else if member.Shown != 0 {
			_, s, err := readySnapshot(tx, v.ID.At(member.Shown))
			if err != nil {
				return err
			} else if s.Hidden {
				return fmt.Errorf("%w: the snapshot %q was removed", backend.ErrNotFound, s.Name)
			}
			next.Shown = s.Name
		}
		if next == v.Mirror {
			continue
		}
		v.Mirror = next
		if err := store.PutVolume(tx, v); err != nil {
			return err
		}
	}
	data, err := json.Marshal(r)
	if len(data) > backend.MaxRecordData {
		return fmt.Errorf("%w: the addresses and certificates of the mirror are too long", backend.ErrInvalid)
	}
	return cmp.Or(err, setRecord(tx, pairing.Prefix+r.ID, &backend.Record{Data: data}))
}

func removeMirror(tx store.Txn, r pairing.Record) error {
	for _, member := range r.Members {
		v, err := store.GetVolume(tx, member.Volume)
		if err == nil {
			v.Mirror = store.Membership{}
			err = store.PutVolume(tx, v)
		}
		if err != nil {
			return err
		}
	}
	return setRecord(tx, pairing.Prefix+r.ID, nil)
}

// mirrorOf returns the record of a volume's mirror, or the zero record if it has none.
func mirrorOf(tx store.Txn, v *store.Volume) (pairing.Record, error) {
	if v.Mirror.ID == "" {
		return pairing.Record{}, nil
	}
	stored, err := store.GetRecord(tx, pairing.Prefix+v.Mirror.ID)
	if err != nil {
		return pairing.Record{}, err
	}
	return pairing.Decode(stored)
}

// editMirror changes the mirror of a volume, if it has one. The volume must be stored already. The mirror's worker then
// has to start again.
func editMirror(tx store.Txn, v *store.Volume, change func(*pairing.Record) error) error {
	r, err := mirrorOf(tx, v)
	if err != nil || r.ID == "" {
		return err
	}
	r.Worker, r.Nonce = "", ""
	if change != nil {
		err = change(&r)
	}
	return cmp.Or(err, putMirror(tx, r))
}

// endFormerWorker ends the lease of a secondary if the opener is the gateway that now works on its mirror. The former
// worker may be cut off from the chunkservers, and would then renew its lease for as long as its requests wait. The
// caller stores v.
func endFormerWorker(tx store.Txn, v *store.Volume, opener string) error {
	if !v.Mirror.Secondary || v.Lease == nil || v.Lease.Owner() == opener {
		return nil
	}
	r, err := mirrorOf(tx, v)
	if r.Worker != "" && r.Gateway == opener {
		v.Lease, v.Unclosed = nil, true
	}
	return err
}

// checkUnpinned refuses the removal of a snapshot that a mirror needs.
func checkUnpinned(tx store.Txn, v *store.Volume, s *store.Snapshot) error {
	r, err := mirrorOf(tx, v)
	if info := s.Info(v); r.Pins(info.ID, pairing.SnapshotOf(info)) {
		return fmt.Errorf("%w: the mirror needs it until its next round; `volume mirror rm` ends the mirror", backend.ErrBusy)
	}
	return err
}

// DateSnapshot sets the time of a snapshot. It is for copies.
func (m *MDS) DateSnapshot(ctx context.Context, snapshot backend.VolumeID, at time.Time) error {
	return m.eachSnapshot(ctx, []backend.VolumeID{snapshot}, func(tx store.Txn, s *store.Snapshot) error {
		s.CreatedAt = at.UnixNano()
		return cmp.Or(m.checkUnlocked(s), store.PutSnapshot(tx, s))
	})
}
