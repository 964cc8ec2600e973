package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/nbd/image"
	"github.com/opencurve/curve-nbd/nbd/lazyimport"
)

// ImportLazily makes a volume of an NBD export that can be used at once, and returns the task that copies it.
func ImportLazily(ctx context.Context, g Gateway, source string, spec backend.VolumeSpec, acceptChanged bool) (*controlpb.Task, error) {
	if !image.IsExport(source) {
		return nil, plain.UsageErrorf("--lazy needs an NBD export: serve a file or a device with `qemu-nbd --read-only --persistent --shared 0`, or leave --lazy out")
	}
	target, err := lazyimport.ParseURI(source) // Paths are relative to this process, not to the gateway.
	if err != nil {
		return nil, err
	}
	t, err := Call(ctx, g, func(deadline context.Context, gw *control.Client) (*controlpb.Task, error) {
		return gw.StartImport(deadline, lazyimport.URI(target), spec, acceptChanged)
	})
	if err == nil && pairing.IsPin(target.Export) {
		g.Notes.add("note: %s can be used now. Until task %s is done, keep the gateway of the source running. The task reads %s there, and then removes it", plain.Name(spec.Name), t.Id, target.Export)
	} else if err == nil {
		g.Notes.add("note: %s can be used now. Until task %s is done, keep the source running, and let no mount, virtual machine or other client write to it", plain.Name(spec.Name), t.Id)
	}
	return t, err
}

// CopyLazily imports a volume of another gateway lazily, with its settings, through that gateway's private NBD socket.
func CopyLazily(ctx context.Context, from, to Gateway, o CopyOptions, acceptChanged bool) (*controlpb.Task, error) {
	name, newName := o.Name, o.NewName
	existing, err := Call(ctx, to, func(deadline context.Context, gw *control.Client) (backend.VolumeInfo, error) {
		return gw.Volume(deadline, newName)
	})
	if isUnreachable(err) {
		return nil, err
	}
	if earlier, err := lazyimport.ParseURI(existing.SourceName); err == nil && pairing.IsPin(earlier.Export) && !acceptChanged {
		name = earlier.Export
	}
	v, err := from.idle(ctx, name)
	switch busy := errors.Is(err, backend.ErrBusy); {
	case busy && existing.Importing(): // The import itself keeps its source open.
	case busy:
		return nil, fmt.Errorf("the source of a lazy copy must not change, so unmount and unmap it first: %w", err)
	case err != nil:
		return nil, err
	}
	curveBS, err := Call(ctx, from, CurveBSOf)
	if err != nil {
		return nil, err
	}
	if curveBS != nil {
		v.Geometry.BlockSize = 0 // The block size there is the cluster's, and says nothing of the data.
	}
	spec, err := o.specOfCopy(ctx, from, to, v)
	if err != nil {
		return nil, err
	}
	socket, err := control.SocketPath(from.Address)
	if err != nil {
		return nil, err
	}
	target := client.Target{Network: "unix", Address: control.DataPath(socket), Export: v.Name}
	if existing.ID == 0 {
		if target.Export, err = from.pin(ctx, cmp.Or(v.Shown, v.Name), curveBS != nil); err != nil {
			return nil, err
		}
	}
	t, err := ImportLazily(ctx, to, lazyimport.URI(target), spec, acceptChanged)
	if err == nil {
		from.reportRead(ctx, o.Name)
		from.noteLeftBehind(ctx, name, nil)
	} else if target.Export != v.Name {
		if _, missing := to.idle(ctx, newName); errors.Is(missing, backend.ErrNotFound) || errors.Is(missing, backend.ErrInvalid) { // Otherwise a volume may read the pin.
			err = errors.Join(err, from.unpin(ctx, target.Export))
		}
	}
	return t, err
}

// pin freezes the contents of a source with a snapshot or a clone, and returns its name. If the store cannot do that
// and needed is false, it returns the source itself. On CurveBS a pin is needed, since other clients can write without
// asking the gateway.
func (g Gateway) pin(ctx context.Context, source string, needed bool) (pin string, err error) {
	pin = lazyimport.NewPin(source)
	if strings.Contains(pin, "@") {
		_, err = CreateSnapshots(ctx, g, []string{pin}, false)
	} else {
		_, err = Clone(ctx, g, source, backend.VolumeSpec{Name: pin})
	}
	if !needed && (errors.Is(err, backend.ErrNotSupported) || errors.Is(err, backend.ErrReadOnly)) {
		return source, nil
	} else if err != nil {
		return "", fmt.Errorf("keep the source of the lazy copy from changing, or else leave --lazy out: %w", err)
	}
	return pin, nil
}

func (g Gateway) unpin(ctx context.Context, pin string) error {
	_, err := g.whenClosed(ctx, closeLimit, func(ctx context.Context, gw *control.Client) (backend.VolumeInfo, error) {
		if strings.Contains(pin, "@") {
			return gw.RemoveSnapshot(ctx, pin)
		}
		return Discard(ctx, gw, pin)
	})
	return err
}

// Unpin removes the pin of a lazy copy at the gateway whose private NBD socket has this path.
func Unpin(ctx context.Context, socket, name string) error {
	path, ours := strings.CutSuffix(socket, control.DataPath(""))
	if !ours {
		return nil
	}
	return Gateway{Address: "unix:" + path, Timeout: closeLimit}.unpin(ctx, name)
}
