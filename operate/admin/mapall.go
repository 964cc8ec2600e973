package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/nbd/device"
	"github.com/opencurve/curve-nbd/nbd/kernel"
	"github.com/opencurve/curve-nbd/operate/host/boot"
	"github.com/opencurve/curve-nbd/operate/host/curvetab"
)

const (
	// mapAllPause is the pause before retrying a temporary failure, and manualFixPause before retrying one that an operator
	// must fix.
	mapAllPause, manualFixPause = time.Second, 20 * time.Second
)

// MapAll maps and mounts all entries of the table, even if some fail. Those that fail are problems of the gateway.
func MapAll(ctx context.Context, g Gateway, o MapOptions) error {
	t, err := curvetab.Read(o.Tab)
	if err != nil {
		return err
	}
	m := &tableMapper{g: g, o: o, failed: map[curvetab.Entry]failure{}, done: map[curvetab.Entry]bool{}, lines: map[string]curvetab.Entry{}}
	if entries := t.Entries(); o.Start && len(entries) > 0 {
		first, _ := curvetab.ParseImage(entries[0].Image) // mapEntry says what is wrong
		if err := o.ensureGateway(ctx, g, first); err != nil {
			return errors.Join(err, t.BadLines)
		}
	}
	for deadline := time.Now().Add(o.Retry); ; {
		passing, err := m.round(ctx, t.Entries())
		again := passing && time.Until(deadline) >= mapAllPause
		if o.UntilDone {
			again = m.startWaiting(ctx) || err != nil
		}
		if !again || !waits.Sleep(ctx, mapAllPause) {
			return errors.Join(err, t.BadLines)
		}
		if edited, err := curvetab.Read(o.Tab); err == nil { // somebody may have mended or removed a line
			t = edited
		}
	}
}

// tableMapper maps each entry of a table once. It does not map again what somebody has unmapped since.
type tableMapper struct {
	g      Gateway
	o      MapOptions
	done   map[curvetab.Entry]bool
	failed map[curvetab.Entry]failure
	// lines has the entry of each device, so that each line with no-exclusive gets a device of its own, and only one.
	lines map[string]curvetab.Entry
	// arrivals has the devices that systemd may not know yet.
	arrivals boot.Arrivals
}

// failure is the last attempt at an entry. mapped says that only its mount has failed.
type failure struct {
	err    error
	mapped bool
	at     time.Time
}

// round tries the entries that are due. It reports whether any failure may be temporary.
func (m *tableMapper) round(ctx context.Context, entries []curvetab.Entry) (passing bool, err error) {
	var failures []boot.Failure
	for _, e := range slices.DeleteFunc(entries, func(e curvetab.Entry) bool { return m.done[e] }) {
		f := m.failed[e]
		if f.err == nil || isTemporary(f.err) || m.o.UntilDone && time.Since(f.at) >= manualFixPause {
			before := f
			var path string
			path, f.err = m.mapEntry(ctx, e, false)
			if path != "" && !before.mapped {
				m.arrivals.Add(path)
			}
			f.at, f.mapped = time.Now(), path != ""
			if m.o.UntilDone && f.err != nil && before.err == nil {
				m.g.Notes.add("%s is tried until it works: %s", plain.Name(e.Image), plain.Lines(f.err.Error()))
			}
		}
		m.failed[e], m.done[e] = f, f.err == nil
		if f.err != nil {
			err, passing = errors.Join(err, f.err), passing || isTemporary(f.err)
			failures = append(failures, boot.Failure{Image: e.Image, Why: f.err.Error(), Mapped: f.mapped})
		}
	}
	if path, bad := control.SocketPath(m.g.Address); bad == nil {
		_ = boot.Report(path, m.o.Tab, failures) // a user other than the gateway's may not write there, but still gets the error
	}
	return passing, err
}

// startWaiting reports whether more units may become ready to start.
func (m *tableMapper) startWaiting(ctx context.Context) (more bool) {
	started, more, err := m.arrivals.Look(ctx)
	if err != nil {
		m.g.Notes.add("warning: the units that wait for a volume were not started: %v", err)
	} else if len(started) > 0 {
		m.g.Notes.add("started what has waited for a volume: %s", plain.Name(strings.Join(started, " ")))
	}
	return more
}

// isTemporary says whether the call may succeed later by itself.
func isTemporary(err error) bool {
	return isUnreachable(err) || errors.Is(err, backend.ErrBusy) || errors.Is(err, context.DeadlineExceeded)
}

// mapEntry maps an entry unless it is mapped, and mounts it if it has a mount point. path is its device, if it has one.
// raced means that an earlier attempt has collided with another command.
func (m *tableMapper) mapEntry(ctx context.Context, e curvetab.Entry, raced bool) (path string, err error) {
	name, err := curvetab.ParseImage(e.Image)
	if err != nil {
		return "", err
	}
	d, err := Call(ctx, m.g, func(deadline context.Context, gw *control.Client) (*controlpb.Device, error) {
		n, err := m.o.namesAt(deadline, gw)
		if err != nil {
			return nil, err
		}
		mds, err := n.mdsOf(name)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", e.Image, err)
		}
		req, err := e.Request(mds != nil)
		if err != nil {
			return nil, err
		}
		mapped, err := n.devicesOf(deadline, name)
		if d := m.deviceFor(e, mapped, req.Shared); d != nil || err != nil {
			return d, err
		}
		d, err := n.mapVolume(deadline, m.g, gw, name, req)
		if err != nil {
			return nil, err
		}
		if index, err := kernel.ParseDevice(req.Device); err == nil && d.Path != kernel.DevicePath(index) {
			m.g.Notes.add("note: %s is taken, so %s is %s", req.Device, plain.Name(e.Image), d.Path)
		}
		return d, m.o.announce(ctx, m.g, d)
	})
	if d.GetState() == device.StateConnecting || errors.Is(err, backend.ErrExists) && !raced { // another command is mapping it
		if !waits.Sleep(ctx, busyPause) {
			return "", ctx.Err()
		}
		return m.mapEntry(ctx, e, true)
	}
	if err != nil {
		return "", err
	}
	m.lines[d.Path] = e
	return d.Path, e.Mount(ctx, d.Path) // without a deadline: it may replay a journal
}

// deviceFor returns the device among those of an entry's volume that belongs to the entry, or nil.
func (m *tableMapper) deviceFor(e curvetab.Entry, devices []*controlpb.Device, shared bool) (found *controlpb.Device) {
	for _, d := range devices {
		if other, taken := m.lines[d.Path]; (!shared || !taken || other == e) && (found == nil || d.Path == e.Device) {
			found = d
		}
	}
	return found
}
