package device

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/nbd/kernel"
)

// syncTimeout bounds how long Sync waits for the kernel.
const syncTimeout = 5 * time.Second

// driverLock is a lock that admits one call to the driver at a time. While the kernel changes a device, it holds locks that
// the calls for all devices need, and a process that waits for them cannot be killed. So calls wait here instead, where
// a context can cancel them.
type driverLock struct {
	taken  chan struct{}
	holder atomic.Pointer[string]
}

func newTurn() driverLock { return driverLock{taken: make(chan struct{}, 1)} }

// acquire waits for the turn. If ctx ends first, it returns backend.ErrBusy, with the name of the holder.
func (t *driverLock) acquire(ctx context.Context, who string) (release func(), err error) {
	select {
	case t.taken <- struct{}{}:
		t.holder.Store(&who)
		return func() { <-t.taken }, nil
	case <-ctx.Done():
	}
	text := "the kernel is busy"
	if holder := t.holder.Load(); holder != nil {
		text = fmt.Sprintf("the kernel is busy with %s, perhaps as requests under way there are not answered", *holder)
	}
	return nil, fmt.Errorf("%w: %s: %w", backend.ErrBusy, text, ctx.Err())
}

// changeTimeout is how long a closing manager waits for a change in the kernel to finish.
const changeTimeout = 3 * time.Second

// awaitDriver lets the kernel finish a change, while the requests that the change waits for
// are still served.
func (m *Manager) awaitDriver() {
	ctx, cancel := context.WithTimeout(context.Background(), changeTimeout)
	defer cancel()
	release, err := m.turn.acquire(ctx, "the end of its gateway")
	if err != nil {
		m.log.Warn("a device may hang unless its requests are answered before this gateway ends", "error", err)
		return
	}
	release()
}

// callDriver makes a driver call for m while it holds the manager's turn.
func (m *mapping) callDriver(ctx context.Context, call func() error) error {
	release, err := m.manager.turn.acquire(ctx, m.path())
	if err != nil {
		return err
	}
	defer release()
	return call()
}

// deviceSize returns the volume's size, rounded up to whole blocks. The volume serves the last block even if it ends
// within that block.
func (m *mapping) deviceSize(volumeSize int64) int64 {
	block := max(m.record.BlockSize, 1) // it may not be known yet, and Sync must wait all the same
	return (volumeSize + block - 1) / block * block
}

// newSize is the size that the device should get, 0 when it has the right one.
func (m *mapping) newSize() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.anchor == nil {
		return 0
	}
	if size := m.deviceSize(m.anchor.Info().Size); size != m.size {
		return size
	}
	return 0
}

// update starts the next change that the device needs, such as a resize. The change runs in the background, since the
// kernel may take long, and the keeper has to replace connections that break meanwhile.
func (m *mapping) update() {
	step := m.resize
	switch r := m.recorded(); {
	case r.BlockSize == 0:
		step = m.learnBlockSize
	case !r.LongTimeout && m.keepsSlowConnection():
		step = m.extendKernelTimeout
	case m.newSize() == 0:
		return
	}
	if !m.updating.CompareAndSwap(false, true) {
		return
	}
	go func() {
		err := step()
		m.mu.Lock()
		if err != nil && m.life.Err() == nil && (m.updateErr == nil || m.updateErr.Error() != err.Error()) {
			m.manager.log.Warn("device cannot be changed", "device", m.path(), "volume", m.record.Volume, "error", err)
		}
		m.updateErr = err
		m.mu.Unlock()
		m.updating.Store(false)
	}()
}

// change returns an empty kernel.Change for the device.
func (m *mapping) change() kernel.Change {
	if m.record.Ioctl {
		return kernel.Change{Index: m.record.Index}
	}
	return kernel.Change{Index: m.record.Index, Backend: m.record.Backend}
}

// resize gives the device its volume's size, once the volume is known to answer. The kernel freezes the device until
// all requests in flight are answered. If this gateway died before that, no other could supply fresh connections, and
// the device would hang until a reboot. With a volume that answers, that window lasts milliseconds.
func (m *mapping) resize() error {
	if err := m.awaitEarlierRequests(); err != nil {
		return err
	}
	if err := m.setSize(m.life); err != nil || !m.record.isForGuest() {
		return err
	}
	// After a resize the kernel reads the partition table again. That waits for the volume, so it must not hold the turn.
	change := m.change()
	change.NoPartitions = true
	return m.manager.system.Change(m.life, change)
}

// setSize tells the kernel the size of the volume.
func (m *mapping) setSize(ctx context.Context) error {
	return m.callDriver(ctx, func() error {
		change := m.change()
		change.Size = m.newSize()
		if change.Size == 0 {
			return nil // another check has done it
		}
		if err := m.manager.system.Change(ctx, change); err != nil {
			return err
		}
		m.mu.Lock()
		m.size = change.Size
		m.mu.Unlock()
		m.manager.log.Info("device resized", "device", m.path(), "volume", m.record.Volume, "size", change.Size)
		return nil
	})
}

// awaitEarlierRequests waits until the volume has answered all requests from before the call. That includes requests that were lost
// with a connection: the volume sees them only after the kernel's timer has resent them.
func (m *mapping) awaitEarlierRequests() error {
	for begun := time.Now(); ; {
		m.mu.Lock()
		h, resent := m.anchor, m.resent
		m.mu.Unlock()
		if h == nil {
			return backend.ErrClosed
		}
		activity, err := m.manager.observer.Activity(m.record.Index)
		if err != nil {
			return err
		}
		if m.live.Load() == 0 || h.WaitsForSpace() || activity.InFlight > 0 && time.Now().Before(resent) {
			begun = time.Now()
		} else if n, oldest := h.Queued(); n == 0 || oldest < time.Since(begun) {
			return nil
		}
		if !waits.Sleep(m.life, retryFirst) {
			return m.life.Err()
		}
	}
}

// Sync waits until the devices of a volume have its size. It returns backend.ErrBusy if that takes too long. The
// devices then grow later by themselves.
func (m *Manager) Sync(ctx context.Context, volume string) error {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	var errs []error
	for _, d := range m.list() {
		if s := d.device().State; d.record.Volume == volume && (s == StateAttached || s == StateReattaching) {
			errs = append(errs, d.await(ctx))
		}
	}
	return errors.Join(errs...)
}

// await waits until the device has its volume's size.
func (m *mapping) await(ctx context.Context) error {
	for {
		size := m.newSize()
		if size == 0 {
			return nil
		}
		m.poke()
		select {
		case <-time.After(retryFirst):
		case <-m.life.Done():
			return nil // it is being unmapped, or the next gateway gets it
		case <-ctx.Done():
			m.mu.Lock()
			defer m.mu.Unlock()
			return errors.Join(fmt.Errorf("%w: %s has %d bytes still, and takes %d over once the requests under way are answered",
				backend.ErrBusy, m.path(), m.size, size), m.updateErr)
		}
	}
}
