package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/nbd/kernel"
	"github.com/opencurve/curve-nbd/operate/host/curvetab"
)

// MapOptions applies to Map and MapAll.
type MapOptions struct {
	Host
	// Start starts a gateway in the background if none runs.
	Start bool
	// Boot has Map add the device to the table.
	Boot bool
	// Retry is how long MapAll tries again what may work later: at boot the gateway or its cluster may come late.
	Retry time.Duration
	// UntilDone has MapAll try every entry until it works, and start the systemd units that have waited for one.
	UntilDone bool
	// Mapped, if set, is called for each new device once it is usable.
	Mapped func(*controlpb.Device) error
}

// Map attaches a volume as a block device. req.Volume may be in Curve's spelling; on CurveBS such a device is added to
// the table even without Boot. It returns the device if there is one, even with an error about the table.
func Map(ctx context.Context, g Gateway, req *controlpb.MapVolumeRequest, o MapOptions) (*controlpb.Device, error) {
	name, err := curvetab.ParseImage(req.Volume)
	if err != nil {
		return nil, err
	}
	req = proto.CloneOf(req)
	if name.IsCurves() {
		req.Volume, req.Image = name.Volume, req.Volume
	}
	if o.Start {
		if err := o.ensureGateway(ctx, g, name); err != nil {
			return nil, err
		}
	}
	return Call(ctx, g, func(deadline context.Context, gw *control.Client) (*controlpb.Device, error) {
		n, err := o.namesAt(deadline, gw)
		if err != nil {
			return nil, err
		}
		d, err := n.mapVolume(deadline, g, gw, name, req)
		if errors.Is(err, backend.ErrExists) && o.Boot {
			return nil, fmt.Errorf("%w; to map it at boot too, add the line `+ any VOLUME OPTIONS` to %s, with the options that `list-mapped` shows", err, o.Tab)
		} else if err != nil {
			return nil, err
		}
		if asCurve := req.CurveMds != nil; o.Boot || asCurve {
			entry := curvetab.EntryOf(d, req)
			if asCurve {
				entry.Image = name.Absolute().String()
			}
			// The new line replaces those of its volume, except for the lines of further devices that the volume has now.
			isOurs := n.linesOf(deadline, d)
			isInUse := func(e curvetab.Entry) bool {
				return slices.ContainsFunc(n.list.Devices, func(other *controlpb.Device) bool {
					return other.Volume == d.Volume && other.CurveCluster == d.CurveCluster && (other.Path == e.Device || e.Device == curvetab.AnyDevice)
				})
			}
			err = curvetab.Edit(o.Tab, func(t *curvetab.Table) {
				t.Put(entry, func(e curvetab.Entry) bool { return isOurs(e) && !isInUse(e) })
			})
			if err != nil {
				err = fmt.Errorf("%s is mapped to %s, but will not be at boot: %w", d.Volume, d.Path, err)
			}
			if err != nil && !o.Boot { // the user has asked only for the device
				g.Notes.add("warning: %s", plain.Lines(err.Error()))
				err = nil
			}
		}
		return d, errors.Join(err, o.announce(ctx, g, d))
	})
}

// mapVolume asks for the device of a name. It avoids the device numbers that the table gives to other volumes, since
// /etc/fstab may name them.
func (n names) mapVolume(deadline context.Context, g Gateway, gw *control.Client, name curvetab.Image, req *controlpb.MapVolumeRequest) (*controlpb.Device, error) {
	n.noteOwn(g.Notes, name)
	if err := n.direct(name, req); err != nil {
		return nil, err
	}
	if t, err := curvetab.Read(n.Tab); err == nil { // what cannot be read reserves nothing at boot either
		for _, e := range t.Entries() {
			listed, _ := curvetab.ParseImage(e.Image)
			if index, err := kernel.ParseDevice(e.Device); err == nil && strings.TrimPrefix(listed.Volume, "/") != strings.TrimPrefix(name.Volume, "/") {
				req.Reserved = append(req.Reserved, int32(index))
			}
		}
	}
	d, err := gw.MapVolume(deadline, req)
	if errors.Is(err, backend.ErrBusy) && req.Shared && req.CurveMds == nil {
		err = fmt.Errorf("%w; --no-exclusive shares a volume between machines only on CurveBS, with a cbd: name", err)
	}
	return d, err
}

// announce waits for the links of a new device, and calls Mapped.
func (o MapOptions) announce(ctx context.Context, g Gateway, d *controlpb.Device) error {
	ctx, cancel := context.WithTimeout(ctx, g.Timeout)
	defer cancel()
	if err := awaitLinks(ctx, d.Path); err != nil {
		g.Notes.add("warning: udev has not finished with %s, so its links in /dev/curve and /dev/disk may come later: %v", d.Path, cmp.Or(ctx.Err(), err))
	}
	if o.Mapped == nil {
		return nil
	}
	return o.Mapped(d)
}
