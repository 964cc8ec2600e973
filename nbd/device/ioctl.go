package device

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/nbd/kernel"
)

// endTimeout bounds the disconnect of devices at the gateway's end, or after a failed connect.
const endTimeout = 10 * time.Second

func (m *mapping) driver() Driver {
	if m.record.Ioctl {
		return m.manager.ioctl
	}
	return m.manager.driver
}

// is reports whether the kernel's device is connected and belongs to this mapping.
func (m *mapping) is(st kernel.State) bool {
	if !m.record.Ioctl {
		return st.Connected && st.Backend == m.record.Backend
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return st.Connected && st.PID == m.thread
}

// broken returns errLost if a device that is attached by ioctl has lost all its connections. While one is left, the
// kernel continues with it.
func (m *mapping) broken() error {
	if m.live.Load() > 0 {
		return nil
	}
	return errLost
}

// degradation returns the problem of a device that still works, or nil.
func (m *mapping) degradation() error {
	if missing := m.missing(); m.record.Ioctl && missing > 0 {
		return fmt.Errorf("%d of %d connections broke, which attached by ioctl cannot be brought back", missing, m.record.Connections)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.updateErr
}

var errLost = fmt.Errorf("%w, or it broke: what is attached by ioctl cannot get fresh connections: map it again", errGone)

// end disconnects a device that is attached by ioctl, which cannot outlive the gateway. It flushes the device first
// unless it is in use.
func (m *Manager) end(ctx context.Context, d *mapping) error {
	release := func() {}
	users, err := m.system.Users(d.record.Index)
	if err == nil && len(users) == 0 {
		if release, err = m.system.Flush(ctx, d.record.Index); err != nil {
			release = func() {}
		}
	}
	if err != nil || len(users) > 0 {
		m.log.Warn("device is attached by ioctl and goes with this gateway, though it is in use",
			"device", d.path(), "volume", d.record.Volume, "users", users, "error", err)
	}
	d.beginDetach()
	err = d.driver().Disconnect(d.record.Index)
	release()
	if err == nil && len(users) == 0 {
		err = m.awaitDisconnected(ctx, d)
	}
	m.forget(d)
	return err
}

// logLostIoctl logs a device that an earlier gateway had attached by ioctl, and did not disconnect.
func (m *Manager) logLostIoctl(r record) {
	if r.Index == kernel.AnyDevice {
		return // it was never connected
	}
	var users []string
	if st, err := m.observer.Connection(r.Index); err == nil && st.Connected && st.Backend == "" {
		users, _ = m.system.Users(r.Index) // only for the log
	}
	m.log.Warn("device was attached by ioctl and is gone with its gateway: map it again",
		"device", kernel.DevicePath(r.Index), "volume", r.Volume, "users", users)
}

// MayHandOver returns backend.ErrNotSupported if a device cannot be handed to another gateway.
func (m *Manager) MayHandOver() error {
	var errs []error
	for _, d := range m.Devices() {
		if d.Ioctl {
			errs = append(errs, fmt.Errorf("%w: %s, of %s, is attached by ioctl and would be lost: unmap it first", backend.ErrNotSupported, d.Path, d.Volume))
		}
	}
	return errors.Join(errs...)
}
