package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/await"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/boot"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/curvetab"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

const (
	// mapAllPause is between attempts at what may work later by itself, and mendPause at what somebody must mend.
	mapAllPause, mendPause = time.Second, 20 * time.Second
)

// MapAll maps and mounts all entries of the table, even if some fail. Those that fail are problems of the gateway.
func MapAll(ctx context.Context, g Gateway, o MapOptions) error {
	t, err := curvetab.Read(o.Tab)
	if err != nil {
		return err
	}
	m := &tableMapper{g: g, o: o, failed: map[curvetab.Entry]failure{}, done: map[curvetab.Entry]bool{}}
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
		if !again || !await.Sleep(ctx, mapAllPause) {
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
	// arrivals has the devices that systemd may not know yet.
	arrivals boot.Arrivals
}

// failure is the last attempt at an entry. mapped says that only its mount has failed.
type failure struct {
	err    error
	mapped bool
	at     time.Time
}

// round tries the entries that are due. It reports whether a failure may pass.
func (m *tableMapper) round(ctx context.Context, entries []curvetab.Entry) (passing bool, err error) {
	var failures []boot.Failure
	for _, e := range slices.DeleteFunc(entries, func(e curvetab.Entry) bool { return m.done[e] }) {
		f := m.failed[e]
		if f.err == nil || comesAndGoes(f.err) || m.o.UntilDone && time.Since(f.at) >= mendPause {
			before := f
			var path string
			if path, f.err = mapEntry(ctx, m.g, m.o, e); path != "" && !before.mapped {
				m.arrivals.Add(path)
			}
			if f.at, f.mapped = time.Now(), path != ""; m.o.UntilDone && f.err != nil && before.err == nil {
				m.g.Notes.add("%s is tried until it works: %s", plain.Name(e.Image), plain.Lines(f.err.Error()))
			}
		}
		if m.failed[e], m.done[e] = f, f.err == nil; f.err != nil {
			err, passing = errors.Join(err, f.err), passing || comesAndGoes(f.err)
			failures = append(failures, boot.Failure{Image: e.Image, Why: f.err.Error(), Mapped: f.mapped})
		}
	}
	if path, bad := control.SocketPath(m.g.Address); bad == nil {
		_ = boot.Report(path, m.o.Tab, failures) // a user who is not the gateway's may not write there, and gets the error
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

// comesAndGoes says whether the call may succeed later by itself.
func comesAndGoes(err error) bool {
	return isUnreachable(err) || errors.Is(err, backend.ErrBusy) || errors.Is(err, context.DeadlineExceeded)
}

// mapEntry maps an entry unless it is mapped, and mounts it if it has a mount point. path is its device, if it has one.
func mapEntry(ctx context.Context, g Gateway, o MapOptions, e curvetab.Entry) (path string, err error) {
	name, err := curvetab.ParseImage(e.Image)
	if err != nil {
		return "", err
	}
	err = g.Ask(ctx, func(deadline context.Context, gw *control.Client) error {
		asCurve, err := o.checkGateway(deadline, g, gw, name)
		if err != nil {
			return fmt.Errorf("%s: %w", e.Image, err)
		}
		req, err := e.Request(asCurve)
		if err != nil {
			return err
		}
		d, err := gw.MapVolume(deadline, req)
		if errors.Is(err, backend.ErrExists) { // as it should be
			path, err = devicePathOf(deadline, gw, name.Volume)
			return err
		}
		if err != nil {
			return err
		}
		path = d.Path
		return o.announce(deadline, d)
	})
	if err != nil || path == "" {
		return "", err
	}
	return path, e.Mount(ctx, path) // without a deadline: it may replay a journal
}

// devicePathOf returns a device of a volume, "" if it has none.
func devicePathOf(ctx context.Context, gw *control.Client, volume string) (string, error) {
	list, err := gw.ListDevices(ctx, &controlpb.ListDevicesRequest{})
	for _, d := range list.GetDevices() {
		if d.Volume == strings.TrimPrefix(volume, "/") {
			return d.Path, nil
		}
	}
	return "", err
}
