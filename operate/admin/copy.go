package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/nbd/image"
	"github.com/opencurve/curve-nbd/volume/copier"
)

// CopyOptions says what Copy makes.
type CopyOptions struct {
	Name, NewName, Pool string
	// NoSnapshots copies only what the volume holds now.
	NoSnapshots bool
	// Encrypt encrypts the copy of a plain volume. Plaintext allows a plain copy of an encrypted one.
	Encrypt, Plaintext bool
}

// stage is a snapshot or a volume that a copy reads. It stays open from the start, so that nobody removes it.
type stage struct {
	backend.VolumeInfo
	data *image.Export
}

// Copy copies a volume with its settings and its snapshots, as far as the target's backend allows. The gateways may be the
// same. It returns the copy if that is complete, even with an error from closing the source.
func Copy(ctx context.Context, from, to Gateway, o CopyOptions) (*backend.VolumeInfo, error) {
	if _, err := control.SocketPath(to.Address); err != nil { // The data needs a socket, so do not create the volume.
		return nil, err
	}
	m, err := from.openMoment(ctx, o.Name)
	if err != nil {
		return nil, err
	}
	var earlier []stage
	spec, err := o.specOfCopy(ctx, from, to, m.of)
	if err == nil && !o.NoSnapshots && from.hasLayers(ctx) && to.takesSnapshots(ctx) {
		earlier, err = from.openSnapshots(ctx, o.Name, m.VolumeInfo)
	}
	var made backend.VolumeInfo
	if err == nil {
		made, err = to.fillCopy(ctx, m, earlier, spec)
	}
	closed := m.close(ctx, err)
	for _, s := range earlier {
		closed = cmp.Or(closed, closeSource(ctx, s.data, err))
	}
	if err != nil {
		return nil, err
	}
	from.noteLeftBehind(ctx, o.Name, earlier)
	return &made, closed
}

// hasLayers says whether the snapshots of a gateway can be read.
func (g Gateway) hasLayers(ctx context.Context) bool {
	curveBS, _ := Call(ctx, g, CurveBSOf)
	return curveBS == nil
}

// takesSnapshots reports whether a gateway can make snapshots with a given time. It finds out by setting the time of a
// snapshot that cannot exist.
func (g Gateway) takesSnapshots(ctx context.Context) bool {
	return !errors.Is(g.dateSnapshot(ctx, 0, time.Time{}), backend.ErrNotSupported)
}

func (g Gateway) dateSnapshot(ctx context.Context, id backend.VolumeID, at time.Time) error {
	return g.Ask(ctx, func(deadline context.Context, gw *control.Client) error {
		_, err := gw.Mirrors().DateSnapshot(deadline, &pb.DateSnapshotRequest{Snapshot: uint64(id), CreatedAtNs: pb.NsOf(at)})
		return err
	})
}

// usersSnapshots lists the snapshots of a volume, without those of transfers. A snapshot has none.
func (g Gateway) usersSnapshots(ctx context.Context, name string) ([]backend.VolumeInfo, error) {
	if _, _, isSnapshot := backend.SplitSnapshot(name); isSnapshot {
		return nil, nil
	}
	all, err := Snapshots(ctx, g, name)
	if errors.Is(err, backend.ErrNotSupported) {
		return nil, nil
	}
	return slices.DeleteFunc(all, func(s backend.VolumeInfo) bool { return !pairing.SnapshotOf(s).Travels() }), err
}

// openSnapshots opens those that precede the last stage. The caller closes them, also after an error.
func (g Gateway) openSnapshots(ctx context.Context, name string, last backend.VolumeInfo) (stages []stage, _ error) {
	all, err := g.usersSnapshots(ctx, name)
	for _, s := range all {
		if !s.ID.Precedes(last.ID) {
			break
		} else if data, err := g.open(ctx, s.Name); err == nil {
			stages = append(stages, stage{s, data})
		} else if !errors.Is(err, backend.ErrNotFound) { // A schedule may just have removed it.
			return stages, err
		}
	}
	return stages, err
}

// specOfCopy describes the copy of a volume, except for its size. Without a chosen pool, it stays in that of its source.
// Another gateway may not have that pool.
func (o CopyOptions) specOfCopy(ctx context.Context, from, to Gateway, source backend.VolumeInfo) (backend.VolumeSpec, error) {
	spec := backend.VolumeSpec{Name: o.NewName, Geometry: source.Geometry, QoS: source.QoS, Pool: o.Pool, Encrypt: o.Encrypt || source.Encrypted() && !o.Plaintext}
	if o.Pool == "" && from.Address == to.Address {
		spec.Pool = source.Pool
	}
	err := to.Ask(ctx, func(deadline context.Context, gw *control.Client) error {
		return gw.CheckEncryptionIf(deadline, spec.Encrypt)
	})
	if err != nil && !o.Encrypt && spec.Encrypt {
		err = fmt.Errorf("%s is encrypted, so its copy must be too, unless you pass --plaintext: %w", plain.Name(source.Name), err)
	}
	return spec, err
}

func (g Gateway) fillCopy(ctx context.Context, m *moment, earlier []stage, spec backend.VolumeSpec) (made backend.VolumeInfo, err error) {
	from, stages := m.gateway, append(slices.Clip(earlier), m.stage)
	source, err := Call(ctx, from, CurveBSOf)
	if err != nil {
		return made, err
	}
	target, err := Call(ctx, g, CurveBSOf)
	if err != nil {
		return made, err
	}
	first := stages[0].data
	spec.Size = first.Size()
	if err := g.adaptCopy(ctx, &spec, first, source != nil, target != nil); err != nil {
		return made, err
	}
	fill := func(ctx context.Context, f *filling) error {
		err := g.measured("copy", first.Size(), func(o image.Options) error {
			o.Chunks = target.GetDirtyHoles()
			o.Blank = !o.Chunks || source.GetDirtyHoles() // the holes of such a source promise no zeros either
			return image.Copy(ctx, f.data, first, o)
		})
		for i := 1; i < len(stages) && err == nil; i++ {
			err = f.advance(ctx, from, stages[i-1], stages[i])
		}
		return err
	}
	made, err = g.makeVolume(ctx, spec, target != nil, func(f *filling) error {
		return m.read(ctx, func(ctx context.Context) error { return fill(ctx, f) })
	})
	if err == nil && target != nil {
		g.noteLarger(made, first.Size())
	}
	return made, err
}

// advance takes a snapshot of the stage that the volume has reached, and then copies the changes up to the next stage.
func (f *filling) advance(ctx context.Context, from Gateway, reached, next stage) error {
	made, err := CreateSnapshots(ctx, f.Gateway, []string{f.now.Name + "@" + pairing.SnapshotOf(reached.VolumeInfo).Name}, false)
	if err != nil {
		return err
	} else if err := cmp.Or(f.dateSnapshot(ctx, made[0].ID, reached.CreatedAt), f.grow(ctx, next.data.Size())); err != nil {
		return err
	}
	return from.Ask(ctx, func(_ context.Context, gw *control.Client) error {
		bar := f.begin("copy "+next.Name, 0)
		err := copier.Job{
			End: next.data.Size(), Piece: 1 << 20, Depth: 16, Read: copier.Buffered(next.data.ReadAt), Write: f.data.WriteAt, Zero: f.data.ZeroAt,
			List: func(ctx context.Context, off, length int64) ([]copier.Extent, error) {
				page, err := gw.Layers().ListChanges(ctx, &controlpb.ListChangesRequest{Snapshot: reached.Name, Later: next.Name, Offset: off})
				return extentsOf(page, off, cmp.Or(page.GetNextOffset(), off+length)), err
			},
			Commit: func(ctx context.Context, _ copier.Checkpoint) error { return f.data.Flush(ctx) },
		}.RunCounted(ctx, bar.Set)
		bar.Finish(err)
		return err
	})
}

// extentsOf describes a range in which a page lists the changes.
func extentsOf(page *controlpb.ChangePage, off, end int64) (all []copier.Extent) {
	for _, r := range page.GetRanges() {
		all, off = append(all, copier.Extent{Length: r.Offset - off, Kind: copier.Same}, copier.Extent{Length: r.Length}), r.Offset+r.Length
	}
	return slices.DeleteFunc(append(all, copier.Extent{Length: end - off, Kind: copier.Same}), func(e copier.Extent) bool { return e.Length <= 0 })
}

// noteLeftBehind names what belongs to the source of a copy, and was not copied. What a gateway cannot list is left out.
func (g Gateway) noteLeftBehind(ctx context.Context, name string, copied []stage) {
	var snapshots, left []string
	all, _ := g.usersSnapshots(ctx, name)
	for _, s := range all {
		if !slices.ContainsFunc(copied, func(c stage) bool { return c.Name == s.Name }) {
			snapshots = append(snapshots, plain.Name(pairing.SnapshotOf(s).Name))
		}
	}
	if len(snapshots) > 0 {
		left = append(left, "the snapshots "+strings.Join(snapshots, ", "))
	}
	for _, s := range Schedules(ctx, g, name) {
		left = append(left, "the schedule for "+cmp.Or(s.Target, "snapshots"))
	}
	_ = g.Ask(ctx, func(deadline context.Context, gw *control.Client) error {
		rules, _ := gw.ListPermissions(deadline, &controlpb.ListPermissionsRequest{})
		for _, r := range rules.GetPermissions() {
			if r.Volume == name && !r.Removed && !r.Create {
				left = append(left, "the access of the client "+plain.Name(r.Client))
			}
		}
		v, err := gw.Volume(deadline, name)
		if v.Mirror != "" {
			left = append(left, "its mirror")
		}
		return err
	})
	if len(left) > 0 {
		g.Notes.add("note: these stay with %s, and the copy does not have them: %s", plain.Name(name), strings.Join(left, "; "))
	}
}
