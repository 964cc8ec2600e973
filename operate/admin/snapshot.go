package admin

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/nbd/kernel"
)

// freezer is the command that runs kernel.HoldFrozen.
var freezer = []string{"/proc/self/exe", "hold-frozen"}

// CreateSnapshots makes snapshots, named VOLUME@SNAPSHOT, of one moment. With freeze, the file systems on their
// volumes are frozen meanwhile; the program must then have the hidden command hold-frozen.
func CreateSnapshots(ctx context.Context, g Gateway, names []string, freeze bool) ([]backend.VolumeInfo, error) {
	create := func(deadline context.Context, gw *control.Client) ([]backend.VolumeInfo, error) {
		return gw.CreateSnapshots(deadline, names)
	}
	if !freeze {
		return callSnapshots(ctx, g, "curve-snapshot", strings.Join(names, " "), create)
	}
	if remote, err := Call(ctx, g, HasSnapshotServer); err != nil {
		return nil, err
	} else if remote {
		return nil, plain.UsageErrorf("a snapshot of Curve's snapshot server takes longer than a file system may be frozen: use `backup create --freeze`, or run sync and leave --freeze out")
	}
	var volumes []string
	for _, name := range names {
		volume, _, ok := backend.SplitSnapshot(name)
		if !ok {
			return nil, plain.UsageErrorf("%q: write VOLUME@SNAPSHOT", name)
		}
		volumes = append(volumes, volume)
	}
	made, err := whileFrozen(ctx, g, volumes, create)
	if err == nil {
		return made, nil
	}
	for _, s := range made { // the file systems may not have stayed frozen, so remove them
		_, failed := Call(ctx, g, func(deadline context.Context, gw *control.Client) (backend.VolumeInfo, error) {
			return gw.RemoveSnapshot(deadline, s.Name)
		})
		err = errors.Join(err, failed)
	}
	return nil, err
}

// StartBackup makes the call that starts a backup. freeze is that of CreateSnapshots.
func StartBackup(ctx context.Context, g Gateway, volume string, freeze bool, start TaskCall) (*controlpb.Task, error) {
	if !freeze {
		return callSnapshots(ctx, g, "curve-snapshot", volume, start)
	}
	t, err := whileFrozen(ctx, g, []string{volume}, start)
	if err != nil && t != nil { // the file systems may not have stayed frozen, so cancel it
		_, failed := Call(ctx, g, CancelTask(t.Id))
		err = errors.Join(err, failed)
	}
	return t, err
}

// whileFrozen makes a call while the file systems on some volumes are frozen. It also fails if they were thawed too early.
func whileFrozen[T any](ctx context.Context, g Gateway, volumes []string, call func(context.Context, *control.Client) (T, error)) (result T, _ error) {
	devices, err := Call(ctx, g, func(deadline context.Context, gw *control.Client) ([]string, error) {
		return devicesToFreeze(deadline, gw, volumes)
	})
	if err != nil {
		return result, err
	}
	thaw, err := kernel.System{}.Freeze(freezer, devices)
	if err != nil {
		return result, err
	}
	result, err = Call(ctx, g, call)
	return result, errors.Join(err, thaw()) // before any output, which may go to a frozen file
}

// Clone makes a volume that begins as a snapshot, or as another volume is now. See gateway.Gateway.CloneAs.
func Clone(ctx context.Context, g Gateway, source string, spec backend.VolumeSpec) (backend.VolumeInfo, error) {
	return callSnapshots(ctx, g, "curve-clone", spec.Name, func(ctx context.Context, gw *control.Client) (backend.VolumeInfo, error) {
		return gw.CloneAs(ctx, source, spec)
	})
}

func devicesToFreeze(ctx context.Context, gw *control.Client, volumes []string) (paths []string, err error) {
	mapped, err := gw.ListDevices(ctx, &controlpb.ListDevicesRequest{})
	if err != nil {
		return nil, err
	}
	for _, volume := range volumes {
		if err := checkSnapshots(ctx, gw, volume, nil); err != nil { // before anything is frozen
			return nil, err
		}
		before := len(paths)
		for _, d := range mapped.Devices {
			if d.Volume == volume && !d.ReadOnly {
				paths = append(paths, d.Path)
			}
		}
		if len(paths) == before {
			return nil, plain.UsageErrorf("this gateway has not mapped %q for writing: run the command where it is mounted, or leave --freeze out", volume)
		}
	}
	return paths, nil
}

// checkSnapshots returns backend.ErrNotSupported if the volumes of a gateway cannot have snapshots. It does not
// ask if an earlier call has failed to reach the gateway or its MDS.
func checkSnapshots(ctx context.Context, gw *control.Client, volume string, earlier error) error {
	if isUnreachable(earlier) {
		return nil
	}
	if _, err := gw.Snapshots(ctx, volume); errors.Is(err, backend.ErrNotSupported) {
		return err
	}
	return nil
}

// Diff lists the ranges that were changed after a snapshot, up to a later one or, for "", up to now.
func Diff(ctx context.Context, g Gateway, snapshot, later string) (api.Diff, error) {
	volume, _, _ := backend.SplitSnapshot(snapshot)
	diff := api.Diff{From: snapshot, To: cmp.Or(later, volume), Ranges: []api.Range{}}
	// Like a read, it waits for the storage as long as the gateway does.
	err := g.attend(ctx, control.Attended{Kind: "diff", Subject: snapshot}, func(ctx context.Context, gw *control.Client) error {
		if _, err := gw.Volume(ctx, diff.From); err != nil {
			return cmp.Or(checkSnapshots(ctx, gw, volume, err), err)
		}
		for off := int64(0); ; {
			page, err := gw.Layers().ListChanges(ctx, &controlpb.ListChangesRequest{Snapshot: diff.From, Later: diff.To, Offset: off})
			for _, r := range page.GetRanges() {
				diff.Ranges = append(diff.Ranges, api.Range{Offset: r.Offset, Length: r.Length})
				diff.ChangedBytes += r.Length
			}
			off = page.GetNextOffset()
			if off == 0 || err != nil {
				return err
			}
		}
	})
	return diff, err
}

// Snapshots lists the snapshots of a volume, or of all for "", however many there are.
func Snapshots(ctx context.Context, g Gateway, volume string) (found []backend.VolumeInfo, err error) {
	err = g.attend(ctx, control.Attended{Kind: "snapshot-list", Subject: volume}, func(ctx context.Context, gw *control.Client) (err error) {
		found, err = gw.Snapshots(ctx, volume)
		return err
	})
	return found, err
}

// DataBytes returns how much of a volume or a snapshot is not a hole.
func DataBytes(ctx context.Context, gw *control.Client, name string) (total int64, _ error) {
	for off := int64(0); ; {
		page, err := gw.Layers().ListAllocated(ctx, &controlpb.ListAllocatedRequest{Name: name, Offset: off})
		for _, r := range page.GetRanges() {
			total += r.Length
		}
		off = page.GetNextOffset()
		if off == 0 || err != nil {
			return total, err
		}
	}
}
