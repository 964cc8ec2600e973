package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// ownersAtOnce bounds the volumes that one call asks the MDS about.
const ownersAtOnce = 1024

// dropExpiredOwners clears Owner in the volumes whose lease has expired. That is needed because the metadata keep the
// name of a dead gateway until the volume is opened again. If the MDS does not answer, the owners stay.
func (g *Gateway) dropExpiredOwners(ctx context.Context, volumes []backend.VolumeInfo) {
	var owned []*backend.VolumeInfo
	for i := range volumes {
		if v := &volumes[i]; v.Owner != "" && !g.holds(*v) {
			owned = append(owned, v)
		}
	}
	for some := range slices.Chunk(owned, ownersAtOnce) {
		opens := make([]backend.Open, len(some))
		for i, v := range some {
			opens[i] = backend.Open{Volume: v.ID, Follows: true}
		}
		updates, err := g.meta.Renew(ctx, opens)
		if err != nil {
			return
		}
		for _, u := range updates {
			if u.Free && u.Open >= 0 && u.Open < len(some) {
				some[u.Open].Owner = ""
			}
		}
	}
}

// holds reports whether the volume's lease belongs to an export or to background work of this gateway.
func (g *Gateway) holds(v backend.VolumeInfo) bool {
	_, borrowed := g.borrowed.Load(v.ID)
	return v.Owner == g.opts.Owner && (borrowed || g.owns(v.Name))
}

// owns says whether an export here owns the volume of that name.
func (g *Gateway) owns(name string) bool {
	e := g.lookup(name)
	return e != nil && e.presentTenure() != nil
}

// Attachments lists who uses a volume, or for 0 any volume. everywhere is false if other gateways may have clients that
// this one cannot see: on CurveBS without an MDS group of our own, and with an MDS of release 4. It is for the commands
// of this module.
func (g *Gateway) Attachments(ctx context.Context, id backend.VolumeID) (all []attach.Report, everywhere bool, err error) {
	if all, everywhere, err = g.reports(ctx, id); err != nil {
		return nil, everywhere, err
	}
	names := map[backend.VolumeID]string{}
	for _, e := range g.openExports() {
		names[e.id] = e.name
	}
	var unnamed []backend.VolumeID
	for _, r := range all {
		if names[r.Volume] == "" {
			unnamed = append(unnamed, r.Volume)
		}
	}
	if id == 0 && len(unnamed) > 0 && g.traits.OtherWriters { // CurveBS can look a volume up by id only after it has been seen by name
		if _, err := g.List(ctx); err != nil {
			return nil, everywhere, err
		}
	}
	found, err := backend.LookUpVolumes(ctx, g.meta, unnamed...)
	for i, r := range all {
		if v := found[r.Volume]; v.State != backend.VolumeRecycled { // its name may be another volume's
			all[i].Name = cmp.Or(names[r.Volume], v.Name)
		}
	}
	return slices.DeleteFunc(all, func(r attach.Report) bool { return r.Name == "" }), everywhere, err
}

func (g *Gateway) reports(ctx context.Context, id backend.VolumeID) (all []attach.Report, everywhere bool, err error) {
	var ids []backend.VolumeID
	if id != 0 {
		ids = append(ids, id)
	}
	here := slices.DeleteFunc(g.roll.reports(ids), func(r attach.Report) bool { return len(r.Clients) == 0 })
	if g.roll.registry == nil {
		return here, g.traits.Replicas == nil, nil
	}
	all, err = g.roll.registry.ListAttachments(ctx, id)
	if errors.Is(err, backend.ErrNotSupported) {
		return here, false, nil
	}
	all = slices.DeleteFunc(all, func(r attach.Report) bool { return r.Process == g.roll.process })
	return append(here, all...), true, err
}

// checkUnguarded returns ErrBusy while clients here need a volume, which the MDS may not know.
func (g *Gateway) checkUnguarded(v backend.VolumeInfo) error {
	if err := attach.CheckUnguarded(g.roll.reports([]backend.VolumeID{v.ID})...); err != nil {
		return g.openHere(v.Name, fmt.Errorf("volume %q: %w", v.Name, err))
	}
	return nil
}

// checkUnguardedElsewhere returns ErrBusy while clients of other gateways need a volume of CurveBS. Our own MDS checks that itself.
func (g *Gateway) checkUnguardedElsewhere(ctx context.Context, v backend.VolumeInfo) error {
	if g.opts.CurveBS == nil {
		return nil
	}
	all, _, err := g.reports(ctx, v.ID)
	if err = cmp.Or(err, attach.CheckUnguarded(all...)); err != nil {
		return fmt.Errorf("volume %q: %w", v.Name, err)
	}
	return nil
}

// awaitGrowth waits, for a few seconds at most, until all gateways with clients of a volume report its new size. They
// learn it at their next renewal; one that is cut off from the MDS learns it later.
func (g *Gateway) awaitGrowth(ctx context.Context, v backend.VolumeInfo) {
	ctx, cancel := context.WithTimeout(ctx, renewEvery+g.times().Renew)
	defer cancel()
	for range waits.NowAndTicks(ctx, renewEvery/20) {
		all, _, err := g.reports(ctx, v.ID)
		if err == nil && !slices.ContainsFunc(all, func(r attach.Report) bool { return r.Size != 0 && r.Size < v.Size }) {
			return
		}
	}
}
