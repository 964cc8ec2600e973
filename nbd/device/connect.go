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

// connect makes the device, and waits until it is usable.
func (m *mapping) connect(ctx context.Context, spec Spec) error {
	h, err := m.open(ctx)
	if err != nil {
		return err
	}
	size := spec.BlockSize
	if size == 0 {
		if size, err = blockSize(ctx, h); err != nil {
			return err
		}
	}
	// A part of a block is written by reading the block first, which would undo the write of another machine.
	if least := h.Info().BlockSize; spec.WholeBlocks && size < least {
		return fmt.Errorf("%w: several machines can write this volume only in blocks of %d bytes, not of %d: give --block-size %[2]d, or leave --no-exclusive out",
			backend.ErrInvalid, least, size)
	}
	m.manager.amend(m, func(r *record) { r.BlockSize = size })
	if err := m.manager.save(); err != nil { // with the volume's identity, for a gateway that dies before Map returns
		return err
	}
	s, err := m.link(ctx, m.record.Connections)
	if err != nil {
		return err
	}
	defer s.close()
	c := m.config(s)
	c.Size = m.deviceSize(h.Info().Size)
	// udev gets the connect event before the kernel shows the mark of a guest's disk. So that device starts with the
	// size 0, which leaves nothing to probe, and grows afterwards.
	if m.record.isForGuest() && !m.record.Ioctl {
		c.Size = 0
	}
	err = m.callDriver(ctx, func() error {
		index, err := m.connectFree(c, spec)
		if err == nil {
			m.manager.amend(m, func(r *record) { r.Index = index })
		}
		return err
	})
	if err != nil {
		return err
	}
	m.connectedAt = time.Now()
	m.mu.Lock()
	m.size = c.Size
	m.mu.Unlock()
	err = m.awaitSize(ctx, c.Size)
	if err == nil && c.Size == 0 {
		err = m.setSize(ctx)
	}
	if err == nil {
		err = m.prepare(ctx, c)
	}
	if err != nil {
		undoing, cancel := context.WithTimeout(context.WithoutCancel(ctx), endTimeout)
		defer cancel()
		m.cut()
		return errors.Join(err, m.callDriver(undoing, func() error { return m.driver().Disconnect(m.record.Index) }))
	}
	return nil
}

// connectFree connects the device that the spec asks for, or else the first free one that is not reserved.
func (m *mapping) connectFree(c kernel.Config, spec Spec) (int, error) {
	c.Index = spec.Index
	if c.Index != kernel.AnyDevice {
		if index, err := m.driver().Connect(c); !spec.OrAny || !errors.Is(err, backend.ErrBusy) {
			return index, err
		}
	}
	c.Index = kernel.AnyDevice
	if len(spec.Reserved) == 0 || spec.Ioctl { // ioctl cannot make more devices
		return m.driver().Connect(c)
	}
	for c.Index = 0; ; c.Index++ {
		if st, _ := m.manager.observer.Connection(c.Index); st.Connected || slices.Contains(spec.Reserved, c.Index) {
			continue
		}
		if index, err := m.driver().Connect(c); !errors.Is(err, backend.ErrBusy) {
			return index, err
		}
	}
}

// awaitSize waits until the kernel shows the device, which comes a moment after a connect by ioctl.
func (m *mapping) awaitSize(ctx context.Context, size int64) error {
	for {
		st, err := m.manager.observer.Connection(m.record.Index)
		if err == nil && st.Connected && st.Size == size {
			m.mu.Lock()
			m.thread = st.PID
			m.mu.Unlock()
			return nil
		}
		if !waits.Sleep(ctx, retryFirst) {
			return errors.Join(fmt.Errorf("%s did not become usable: %w: it has %d bytes, not %d", m.path(), ctx.Err(), st.Size, size), err)
		}
	}
}

// prepare resets the settings that an earlier user of the device's number has left, and has the kernel read the
// partition table. A script can then use the device and its partitions at once.
func (m *mapping) prepare(ctx context.Context, c kernel.Config) error {
	change := m.change()
	change.NoPartitions = m.record.isForGuest()
	change.Reset, change.ReadOnly = true, c.ReadOnly
	if m.keepsSlowConnection() {
		change.Resend = m.record.Timeout
	}
	failed := waits.Call(ctx, nil, func() error { return m.manager.system.Change(ctx, change) }) // at the latest, it ends when the device is disconnected
	if ctx.Err() != nil {
		return fmt.Errorf("%s has not answered the read of its partition table: %w: see `curve-nbd health`", m.record.Volume, ctx.Err())
	}
	st, err := m.manager.observer.Connection(m.record.Index)
	if err == nil && st.ReadOnly != c.ReadOnly {
		err = fmt.Errorf("%s has kept the read-only flag of an earlier user: run `blockdev --setrw %[1]s`", m.path())
	}
	if err != nil {
		return errors.Join(err, failed)
	} else if failed != nil { // as in a container without the device's node, or with a read-only sysfs
		m.manager.log.Warn("device cannot be changed", "device", m.path(), "volume", m.record.Volume, "error", failed)
	}
	m.manager.amend(m, func(r *record) { r.LongTimeout = change.Resend > 0 })
	return nil
}
