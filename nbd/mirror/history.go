package mirror

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/gateway"
)

// history has the snapshots of a volume, oldest first.
type history []backend.VolumeInfo

func (h history) identities() []pairing.Snapshot {
	all := make([]pairing.Snapshot, len(h))
	for i, v := range h {
		all[i] = pairing.SnapshotOf(v)
	}
	return all
}

// find returns the first snapshot that matches, or the zero value, which stands for an empty volume.
func (h history) find(is func(backend.VolumeInfo) bool) backend.VolumeInfo {
	if i := slices.IndexFunc(h, is); i >= 0 {
		return h[i]
	}
	return backend.VolumeInfo{}
}

func (h history) same(s pairing.Snapshot) backend.VolumeInfo {
	return h.find(func(v backend.VolumeInfo) bool { return pairing.SnapshotOf(v).Is(s) })
}

func (h history) named(name string) backend.VolumeInfo {
	return h.find(func(v backend.VolumeInfo) bool { return pairing.SnapshotOf(v).Name == name })
}

func (h history) at(version uint32) backend.VolumeInfo {
	return h.find(func(v backend.VolumeInfo) bool { return versionOf(v) == version })
}

func versionOf(v backend.VolumeInfo) uint32 {
	_, version := v.ID.Split()
	return version
}

// shared returns the versions of the snapshots in h that are listed in known or in theirs.
func (h history) shared(known []uint32, theirs []pairing.Snapshot) (all []uint32) {
	for _, v := range h {
		if slices.Contains(known, versionOf(v)) || pairing.SnapshotOf(v).In(theirs) {
			all = append(all, versionOf(v))
		}
	}
	return all
}

func identitiesOf(all []history) (lists [][]pairing.Snapshot) {
	for _, h := range all {
		lists = append(lists, h.identities())
	}
	return lists
}

// histories lists the snapshots of all members.
func (s *Service) histories(ctx context.Context, r pairing.Record) (all []history, _ error) {
	for _, m := range r.Members {
		h, err := s.Gateway.History(ctx, m.Name)
		if err == nil && s.onlySends() {
			err = s.checkSame(ctx, m)
		}
		if errors.Is(err, backend.ErrNotFound) && s.onlySends() {
			return nil, fmt.Errorf("%w: %q was removed or renamed behind its mirror: undo that, or run `volume mirror rm %[2]s`", backend.ErrNotFound, m.Name)
		} else if err != nil {
			return nil, err
		} else if len(h) > 0 && h[0].ID != m.Volume.At(versionOf(h[0])) {
			return nil, fmt.Errorf("%w: %q was renamed", backend.ErrBusy, m.Name)
		}
		all = append(all, h)
	}
	return all, nil
}

// checkSame returns ErrNotFound if a different volume now has a member's name. That can happen on CurveBS, whose own
// tools know nothing of mirrors.
func (s *Service) checkSame(ctx context.Context, m pairing.Member) error {
	v, err := s.Gateway.Volume(ctx, m.Name)
	if err == nil && v.ID != m.Volume {
		return backend.ErrNotFound
	}
	return err
}

// prune removes the unwanted snapshots that the mirror does not pin, both from the store and from all. A snapshot that a
// client has open stays until a later round.
func (s *Service) prune(ctx context.Context, r pairing.Record, all []history, unwanted func(member int, v backend.VolumeInfo) bool) {
	for i, h := range all {
		all[i] = slices.DeleteFunc(h, func(v backend.VolumeInfo) bool {
			if !unwanted(i, v) || r.Pins(v.ID, pairing.SnapshotOf(v)) {
				return false
			}
			_, err := s.Gateway.RemoveSnapshot(ctx, v.Name)
			return err == nil
		})
	}
}

func isRound(_ int, v backend.VolumeInfo) bool { return pairing.SnapshotOf(v).IsRound() }

// read attaches a reader to a volume or a snapshot.
func (s *Service) read(ctx context.Context, name string, id backend.VolumeID) (*gateway.Handle, error) {
	return s.Gateway.Attach(ctx, attach.Request{Volume: name, Identity: attach.Identity{Volume: id}, Policy: attach.Policy{Claim: attach.IfRestored}, Kind: attach.Task, Client: "mirror"})
}

// differs says whether a volume has changed since one of its snapshots. It reads no data.
func (s *Service) differs(ctx context.Context, h *gateway.Handle, from backend.VolumeInfo) (bool, error) {
	since, err := s.Gateway.Baseline(ctx, from.Name)
	if err != nil {
		return true, err
	}
	size := h.Info().Size
	first, err := h.Changes(ctx, since, 0, size, 1, nil)
	return len(first) != 1 || first[0] != backend.Extent{Length: size, Hole: true}, err
}
