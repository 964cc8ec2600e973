package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// Targets is the target of that name, or all for "".
func Targets(ctx context.Context, gw *control.Client, name string) ([]*controlpb.Target, error) {
	if name == "" {
		all, err := gw.ListTargets(ctx, &controlpb.ListTargetsRequest{})
		return all.GetTargets(), err
	}
	t, err := gw.GetTarget(ctx, &controlpb.GetTargetRequest{Name: name})
	if err != nil {
		return nil, err
	}
	return []*controlpb.Target{t}, nil
}

// AddSizes adds the sizes of their volumes to units.
func AddSizes(ctx context.Context, gw *control.Client, lists ...[]api.Unit) error {
	if !slices.ContainsFunc(lists, func(list []api.Unit) bool { return len(list) > 0 }) {
		return nil
	}
	found, err := gw.Volumes(ctx, "")
	if err != nil {
		return err
	}
	if slices.ContainsFunc(slices.Concat(lists...), func(u api.Unit) bool { return strings.Contains(u.Volume, "@") }) {
		snapshots, err := gw.Snapshots(ctx, "")
		if err != nil && !errors.Is(err, backend.ErrNotSupported) {
			return err
		}
		found = append(found, snapshots...)
	}
	byID := make(map[uint64]backend.VolumeInfo, len(found))
	for _, v := range found {
		byID[uint64(v.ID)] = v
	}
	for _, list := range lists {
		for i := range list {
			v, ok := byID[list[i].VolumeID]
			if !ok && list[i].LogicalBlock != 0 { // CurveBS does not list every volume
				v, err = gw.Volume(ctx, list[i].Volume)
				ok = err == nil && uint64(v.ID) == list[i].VolumeID
			}
			if ok && v.Name == list[i].Volume {
				list[i].SizeBytes = v.Size
			}
		}
	}
	return nil
}

// findUnit is the unit of a number or, if there is none, of a volume; nil for none.
func findUnit(t *controlpb.Target, ref string) *controlpb.Unit {
	ref = strings.TrimPrefix(ref, "/")
	for _, is := range []func(*controlpb.Unit) bool{
		func(u *controlpb.Unit) bool { return fmt.Sprint(u.Number) == ref },
		func(u *controlpb.Unit) bool { return u.Volume == ref },
	} {
		if i := slices.IndexFunc(t.Units, is); i >= 0 {
			return t.Units[i]
		}
	}
	return nil
}

// ResizeUnit resizes the volume of a unit, which is given by its number or its volume. It never resizes another volume
// that has got the same name.
func ResizeUnit(ctx context.Context, gw *control.Client, target, unit string, size int64) (v backend.VolumeInfo, err error) {
	t, err := gw.GetTarget(ctx, &controlpb.GetTargetRequest{Name: target})
	if err != nil {
		return v, err
	}
	u := findUnit(t, unit)
	if u == nil {
		return v, fmt.Errorf("%w: target %s has no unit %q: see lun list", backend.ErrNotFound, t.Name, unit)
	}
	v, err = gw.Volume(ctx, u.Volume)
	if err != nil {
		return v, err
	}
	if uint64(v.ID) != u.VolumeId {
		return v, fmt.Errorf("%w: the volume of unit %d was removed, and %q is another one since", backend.ErrNotFound, u.Number, u.Volume)
	}
	return gw.ResizeVolume(ctx, u.Volume, size)
}
