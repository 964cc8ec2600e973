package admin

import (
	"context"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/operate/host/curvetab"
)

// Host has the settings of this machine that matter for block devices.
type Host struct {
	// Tab is the path of the table of devices to map at boot.
	Tab string
	// ConfigFile is for a gateway that Map starts; "" is the default file.
	ConfigFile string
	// Setting returns what such a gateway would have for a flag, from the environment or the file. It is required.
	Setting func(flag string) string
}

// Rename renames a volume, also in the table of devices to map at boot.
func Rename(ctx context.Context, g Gateway, h Host, name, newName string) (backend.VolumeInfo, error) {
	return Call(ctx, g, func(deadline context.Context, gw *control.Client) (backend.VolumeInfo, error) {
		before, err := gw.Volume(deadline, name)
		if err != nil {
			return before, err
		}
		if before.State == backend.VolumeSnapshot {
			return before, fmt.Errorf("%w: a snapshot keeps its name: `volume clone` makes a volume of it", backend.ErrInvalid)
		}
		served, err := CurveBSOf(deadline, gw)
		if err != nil {
			return before, err
		}
		v, err := gw.RenameVolume(deadline, name, newName)
		if err != nil {
			return v, err
		}
		if err := h.renameInTab(deadline, served, before, v); err != nil {
			return v, fmt.Errorf("it is %s now, but will be looked for under its old name at boot: %w", v.Name, err)
		}
		return v, nil
	})
}

// renameInTab renames the volume in the table of devices to map at boot. It writes only a
// table that has the volume: most users may not write it.
func (h Host) renameInTab(deadline context.Context, served *controlpb.CurveBS, before, after backend.VolumeInfo) error {
	rename := func(image string) string {
		name, err := curvetab.ParseImage(image)
		if is, _ := (names{Host: h, served: served}).means(deadline, name, &controlpb.Device{Volume: before.Name}); err != nil || !is {
			return image
		}
		if served == nil { // on CurveBS, user and cluster stay
			name = curvetab.Image{}
		}
		name.Volume = after.Name
		return name.String()
	}
	if t, err := curvetab.Read(h.Tab); err != nil || !t.Rename(rename) {
		return err
	}
	return curvetab.Edit(h.Tab, func(t *curvetab.Table) { t.Rename(rename) })
}
