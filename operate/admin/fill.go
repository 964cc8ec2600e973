package admin

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"path"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvefit"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/nbd/image"
)

const (
	// partialMark and a number are appended to the name of a volume until it is complete. So a half-filled volume never
	// has the final name, however the command ends.
	partialMark = ".partial-"
	// partialAge is the age from which a partial volume that nobody has open counts as left behind. A running command
	// opens its volume at once.
	partialAge = time.Minute
	// closePoll is how often a gateway is asked whether it has closed a volume, which it
	// does a moment after the last client has left.
	closePoll = 20 * time.Millisecond
	// closeLimit bounds that wait for a volume that was just filled and has much to flush. idleLimit bounds it for a
	// volume that another client had open, which then counts as in use.
	closeLimit = time.Minute
	idleLimit  = 2 * time.Second
	// replaceLimit is how long the control socket may be unreachable while one gateway replaces another.
	replaceLimit = 10 * time.Second
)

// orCause returns why ctx has ended, such as a signal, in place of the error that this has caused.
func orCause(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// filling is a new volume that gets its data, and then its name.
type filling struct {
	Gateway
	name string // when it is complete
	now  backend.VolumeInfo
	data *image.Export
	// roundsUp means that the size is rounded up to one that CurveBS allows.
	roundsUp bool
}

// partialName ends with a checksum, so that no volume which a user has named is removed as a leftover.
func partialName(name, id string) string {
	return fmt.Sprintf("%s%s%s%08x", name, partialMark, id, crc32.ChecksumIEEE([]byte(id)))
}

func isPartialOf(name, other string) bool {
	return other == partialName(name, fmt.Sprintf("%.8s", strings.TrimPrefix(other, name+partialMark)))
}

// makeVolume creates a volume, has fill write its data, and gives it its name when the data
// is durable. If that fails, it removes the volume.
func (g Gateway) makeVolume(ctx context.Context, spec backend.VolumeSpec, roundsUp bool, fill func(*filling) error) (v backend.VolumeInfo, err error) {
	if err := g.clearName(ctx, spec.Name); err != nil {
		return v, err
	}
	f := &filling{Gateway: g, name: spec.Name, roundsUp: roundsUp}
	spec.Name = partialName(spec.Name, fmt.Sprintf("%08x", rand.Uint32()))
	f.now.Name = spec.Name
	made, err := Call(ctx, g, func(deadline context.Context, gw *control.Client) (backend.VolumeInfo, error) {
		if roundsUp {
			return curvefit.Create(deadline, gw, spec)
		}
		return gw.CreateVolume(deadline, spec)
	})
	if ctx.Err() != nil || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, control.ErrUnreachable) { // it may have been made
		return v, errors.Join(orCause(ctx, err), f.remove())
	}
	if err != nil {
		return v, err
	}
	f.now = made
	if err := f.fill(ctx, fill); err != nil {
		return v, errors.Join(orCause(ctx, err), f.remove())
	}
	// The volume is complete, so a signal must not interrupt the rename.
	v, err = f.whenClosed(context.WithoutCancel(ctx), closeLimit, func(deadline context.Context, gw *control.Client) (backend.VolumeInfo, error) {
		return gw.RenameVolume(deadline, f.now.Name, f.name)
	})
	if err != nil {
		return v, errors.Join(err, f.remove())
	}
	return v, nil
}

func (f *filling) fill(ctx context.Context, fill func(*filling) error) (err error) {
	if f.data, err = f.open(ctx, f.now.Name); err != nil {
		return err
	}
	if f.data.ReadOnly() {
		err = fmt.Errorf("the gateway is %w", backend.ErrReadOnly)
	} else {
		err = fill(f)
	}
	if err != nil {
		f.data.Abandon()
		return err
	}
	return f.data.Close(ctx)
}

// grow makes the volume larger, for data of unknown length.
func (f *filling) grow(ctx context.Context, size int64) error {
	if size <= f.now.Size {
		return nil
	}
	if f.roundsUp {
		size = curvefit.Size(size)
	}
	v, err := Call(ctx, f.Gateway, func(deadline context.Context, gw *control.Client) (backend.VolumeInfo, error) {
		return gw.ResizeVolume(deadline, f.now.Name, size)
	})
	f.now.Size = v.Size
	return err
}

// whenClosed repeats a call for up to limit while it returns ErrBusy, as it does while the gateway is still closing the
// volume.
func (g Gateway) whenClosed(ctx context.Context, limit time.Duration, ask func(context.Context, *control.Client) (backend.VolumeInfo, error)) (v backend.VolumeInfo, err error) {
	for late := time.Now().Add(limit); ; {
		v, err = Call(ctx, g, ask)
		if !errors.Is(err, backend.ErrBusy) || time.Now().After(late) || !waits.Sleep(ctx, closePoll) {
			return v, err
		}
	}
}

// RenameWhenClosed renames a volume that this process has just closed, which takes the gateway a moment.
func (g Gateway) RenameWhenClosed(ctx context.Context, name, newName string) (backend.VolumeInfo, error) {
	return g.whenClosed(ctx, closeLimit, func(ctx context.Context, gw *control.Client) (backend.VolumeInfo, error) {
		return gw.RenameVolume(ctx, name, newName)
	})
}

// DiscardWhenClosed is Discard for a volume that this process has just closed.
func (g Gateway) DiscardWhenClosed(ctx context.Context, name string) error {
	_, err := g.whenClosed(ctx, closeLimit, func(ctx context.Context, gw *control.Client) (backend.VolumeInfo, error) {
		return Discard(ctx, gw, name)
	})
	return err
}

// remove removes the volume, even after a signal.
func (f *filling) remove() error {
	remove := func(deadline context.Context, gw *control.Client) (backend.VolumeInfo, error) {
		return Discard(deadline, gw, f.now.Name)
	}
	_, err := f.whenClosed(context.Background(), closeLimit, remove)
	// The copy may have failed because another gateway replaces this one.
	for late := time.Now().Add(replaceLimit); errors.Is(err, control.ErrUnreachable) && time.Now().Before(late); {
		time.Sleep(closePoll)
		_, err = f.whenClosed(context.Background(), closeLimit, remove)
	}
	if err != nil && !errors.Is(err, backend.ErrNotFound) {
		return fmt.Errorf("and half a volume is left: remove it with `volume rm --purge %s`: %w", f.now.Name, err)
	}
	return nil
}

// Discard purges a volume. A user of CurveBS who may not do that moves it to the recycle bin.
func Discard(ctx context.Context, gw *control.Client, name string) (backend.VolumeInfo, error) {
	v, err := gw.RemoveVolume(ctx, name, true)
	if errors.Is(err, backend.ErrDenied) {
		return gw.RemoveVolume(ctx, name, false)
	}
	return v, err
}

// clearName removes partial volumes that killed commands have left for this name. It returns ErrExists if the name is
// taken, and ErrBusy while another command fills a volume for it.
func (g Gateway) clearName(ctx context.Context, name string) error {
	return g.Ask(ctx, func(deadline context.Context, gw *control.Client) error {
		name := strings.TrimPrefix(name, "/")
		_, err := gw.Volume(deadline, name)
		if err == nil {
			return fmt.Errorf("%w: volume %q: choose another name", backend.ErrExists, name)
		}
		if !errors.Is(err, backend.ErrNotFound) { // such as a name that breaks the rules
			return err
		}
		beside, err := gw.SearchVolumes(deadline, strings.TrimPrefix(path.Dir("/"+name), "/"), []string{name + "/", name + partialMark})
		if err != nil && !errors.Is(err, backend.ErrNotFound) {
			return err
		}
		for _, v := range beside {
			switch {
			case strings.HasPrefix(v.Name, name+"/"):
				return fmt.Errorf("%w: %s is a directory, with volume %s in it", backend.ErrExists, name, v.Name)
			case !strings.HasPrefix(v.Name, name+partialMark):
			case v.Name == name+backend.HalfOverwritten:
				return fmt.Errorf("%w: volume %s, which an unfinished import has left as %s: repeat `volume import --overwrite`, or remove it", backend.ErrExists, name, v.Name)
			case v.Owner != "":
				return fmt.Errorf("%w: another command fills it already, as %s", backend.ErrBusy, v.Name)
			case time.Since(v.CreatedAt) > partialAge && isPartialOf(name, v.Name):
				if _, err := Discard(deadline, gw, v.Name); err != nil {
					return fmt.Errorf("remove what an earlier command left: %w", err)
				}
			}
		}
		return nil
	})
}

// idle returns a volume once nobody uses it. It returns ErrBusy if the volume stays open for longer than a gateway
// takes to close it.
func (g Gateway) idle(ctx context.Context, name string) (backend.VolumeInfo, error) {
	return g.whenClosed(ctx, idleLimit, func(deadline context.Context, gw *control.Client) (backend.VolumeInfo, error) {
		v, err := gw.Volume(deadline, name)
		if err == nil && v.Owner != "" && v.Shown == "" {
			err = fmt.Errorf("%w: the volume is open by %s, and `volume clients` shows for whom; if that gateway was killed, try again when its lease has expired (10 s by default, 50 s on CurveBS)",
				backend.ErrBusy, v.Owner)
		}
		return v, err
	})
}

// Create creates an empty volume.
func Create(ctx context.Context, g Gateway, spec backend.VolumeSpec) (backend.VolumeInfo, error) {
	return Call(ctx, g, func(deadline context.Context, gw *control.Client) (backend.VolumeInfo, error) {
		v, err := gw.CreateVolume(deadline, spec)
		if err == nil {
			g.noteBlockSize(v, spec.Geometry.BlockSize)
		}
		return v, err
	})
}
