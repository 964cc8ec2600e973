package device

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/nbd/kernel"
)

// Unmap disconnects a device, which target names by its volume or as /dev/nbdN, and returns when it is gone. It returns
// backend.ErrNotFound if target is not mapped.
//
// The kernel would disconnect a mounted device without a warning. So Unmap returns backend.ErrBusy, with the users,
// while the device is in use. Otherwise it flushes the device first. With force it skips both steps, and the users get
// errors.
func (m *Manager) Unmap(ctx context.Context, target string, force bool) (Device, error) {
	d, err := m.lookup(target)
	if err != nil {
		return Device{}, err
	}
	if d.device().State == StateConnecting {
		return Device{}, fmt.Errorf("%w: %s is just being mapped", backend.ErrBusy, d.record.Volume)
	}
	release := func() {}
	if !force {
		select { // a second Unmap would flush a device that the first has disconnected
		case d.unmapping <- struct{}{}:
			defer func() { <-d.unmapping }()
		case <-ctx.Done():
			return d.device(), fmt.Errorf("%w: %s is being unmapped already", backend.ErrBusy, d.path())
		}
		if !slices.Contains(m.list(), d) {
			return Device{}, fmt.Errorf("%w: %s is not mapped here", backend.ErrNotFound, target)
		}
		if release, err = m.claim(ctx, d); err != nil {
			return d.device(), err
		}
	}
	err = d.callDriver(ctx, func() error { return d.detach(ctx) })
	release()
	if err != nil {
		return d.device(), err
	}
	forgotten := make(chan struct{})
	go func() {
		defer close(forgotten)
		m.forget(d)
		// Each connection keeps the volume open too. After the flush they are idle, but with force their requests may be stuck.
		if !force {
			for _, a := range d.served() {
				<-a.Ended()
			}
		}
	}()
	if err := m.awaitDisconnected(ctx, d); err != nil {
		return d.device(), err
	}
	select {
	case <-forgotten: // from now on the volume can be mapped again, and removed
	case <-ctx.Done():
	}
	return d.device(), nil
}

// disconnectTimeout is how long the driver may take to send NBD_CMD_DISC on its connections.
const disconnectTimeout = time.Second

// detach stops the keeper, and disconnects the device.
func (m *mapping) detach(ctx context.Context) error {
	if !m.beginDetach() {
		return fmt.Errorf("%w: %s is being unmapped already", backend.ErrBusy, m.path())
	}
	m.stop()
	select {
	case <-m.keeperDone:
	case <-ctx.Done(): // the keeper waits for the volume, and stops later
	}
	// The driver writes NBD_CMD_DISC to each socket, and blocks if one is full, as it is when the volume stalls.
	cut := time.AfterFunc(disconnectTimeout, m.cut)
	defer cut.Stop()
	return m.driver().Disconnect(m.record.Index)
}

// cut breaks the connections.
func (m *mapping) cut() {
	for _, a := range m.served() {
		a.Cut("its device is being unmapped")
	}
}

// lookup finds a mapping by its device or by its volume.
func (m *Manager) lookup(target string) (*mapping, error) {
	index, notDevice := kernel.ParseDevice(target)
	m.mu.Lock()
	defer m.mu.Unlock()
	var found *mapping
	for _, d := range m.all {
		switch {
		case notDevice == nil && d.record.Index == index, notDevice != nil && found == nil && d.record.Volume == target:
			found = d
		case notDevice != nil && d.record.Volume == target:
			return nil, fmt.Errorf("%w: %s has more than one device: say which", backend.ErrInvalid, target)
		}
	}
	if found == nil {
		return nil, fmt.Errorf("%w: %s is not mapped here", backend.ErrNotFound, target)
	}
	return found, nil
}

// claim makes sure that nobody uses the device until release, and writes the kernel's cache
// of it back.
func (m *Manager) claim(ctx context.Context, d *mapping) (release func(), err error) {
	users, err := m.system.Users(d.record.Index)
	if err != nil {
		return nil, fmt.Errorf("find out who uses %s: %w", d.path(), err)
	}
	if len(users) > 0 {
		return nil, busyError(d.path()+" is in use", users)
	}
	release, err = m.system.Flush(ctx, d.record.Index)
	if errors.Is(err, backend.ErrBusy) { // by a user that has just come, or that Users cannot see
		users, _ = m.system.Users(d.record.Index)
		if len(users) == 0 {
			users = []string{"the kernel holds it, as for a btrfs, an overlay, or a file system that was unmounted lazily or while frozen"}
		}
		return nil, busyError(d.path()+" is in use", users)
	}
	if err != nil && d.hasMigrated(ctx) {
		return func() {}, nil
	}
	return release, err
}

func (m *mapping) beginDetach() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.state == StateDetaching {
		return false
	}
	m.state, m.problem = StateDetaching, ""
	return true
}

// awaitDisconnected waits until the kernel has disconnected the device.
func (m *Manager) awaitDisconnected(ctx context.Context, d *mapping) (failed error) {
	for range waits.Polls(ctx) {
		st, err := m.observer.Connection(d.record.Index)
		failed = err
		if err == nil && !d.is(st) {
			m.announce(d)
			m.log.Info("device detached", "device", d.path(), "volume", d.record.Volume)
			return nil
		}
	}
	users, _ := m.system.Users(d.record.Index)
	return errors.Join(busyError(d.path()+" is disconnected, and goes when its users let go of it", users), failed)
}
