package device

import (
	"context"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// A device outlives its gateway, and so does the kernel's cache of it. If another writer has had the volume in between,
// that cache is stale, and writing it back would corrupt the volume. The state file therefore has the device's stamp
// (see package attach), which each gateway presents before it serves the device.

var errMoved = errors.New("another writer has had the volume since, so this device fails all requests: unmap it")

// fencesAfterRestore reports whether other machines are expected to use the volume. Such a device must fail if it is
// unknown whether there was another writer.
func (r *record) fencesAfterRestore() bool { return r.Movable || r.Standby }

// policy says how a device holds its volume.
func (r *record) policy(traits backend.Traits) attach.Policy {
	switch {
	case r.ReadOnly && (r.Movable || traits.OtherWriters):
		return attach.Reader
	case r.ReadOnly:
		return attach.Policy{Pins: true}
	case r.Standby && r.Holder != "": // it has had the volume under an earlier release
		return attach.Policy{Migrates: true, Caches: true}
	case r.Standby:
		return attach.Policy{Claim: attach.ByWriting, Migrates: true}
	}
	return attach.Disk
}

func (m *mapping) recorded() record {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.record
}

// handle returns a handle of the device's attachment, for one connection.
func (m *mapping) handle(ctx context.Context) (h *gateway.Handle, err error) {
	g, err := m.openStore(ctx)
	if err != nil {
		return nil, err
	}
	r := m.recorded()
	request := attach.Request{
		Volume: r.Volume, Identity: attach.ParseIdentity(r.Identity), Policy: r.policy(g.Traits()),
		Kind: attach.Device, Key: r.Backend, Stamp: r.Stamp, FenceAfterRestore: r.fencesAfterRestore(),
		// The kernel turns ENOSPC into EIO, which QEMU passes on to the guest instead of pausing it.
		WaitsForSpace: r.isForGuest(),
	}
	if !r.ReadOnly {
		request.Remember = m.remember
	}
	if err = m.manager.checkHolder(ctx, r); err == nil {
		h, err = g.Attach(ctx, request)
	}
	switch {
	case errors.Is(err, attach.ErrOutdated):
		_ = m.remember(ctx, attach.OutdatedStamp) // the old stamp is outdated too
		return nil, errMoved
	case errors.Is(err, attach.ErrReplaced): // a mounted file system would read and write that volume's blocks
		return nil, fmt.Errorf("%w: this gateway's volume %s is not the one that the device was made of: start a gateway on that one's data, or unmap the device by force",
			backend.ErrConflict, r.Volume)
	}
	return h, err
}

// remember writes the device's stamp to the state file. A failure is an error, except for the first stamp of a device
// from an earlier release, because its gateway must start on a full disk too.
func (m *mapping) remember(ctx context.Context, s attach.Stamp) error {
	before := m.recorded()
	first := before.Stamp == 0 && s != attach.OutdatedStamp
	if first {
		if err := m.manager.displaceHolder(ctx, before); err != nil {
			return err
		}
	}
	m.manager.amend(m, func(r *record) { r.Stamp = max(r.Stamp, s) })
	err := m.manager.save()
	if err != nil && first && !before.Standby && m.device().State != StateConnecting {
		m.manager.log.Warn("after another restart, this device would not notice a writer that came in between", "device", m.path(), "error", err)
		return nil
	}
	return err
}

// hasMigrated reports whether another machine has taken over the volume of a Spec.Standby device, so that nothing can
// be written back to it.
func (m *mapping) hasMigrated(ctx context.Context) bool {
	m.mu.Lock()
	h, state := m.anchor, m.state
	m.mu.Unlock()
	return m.record.Standby && (state == StateMoved || h != nil && errors.Is(h.ProveOwner(ctx), backend.ErrStaleEpoch))
}

// failRequests makes the device fail its requests instead of holding them, but leaves it connected so that its number
// stays taken. Waiting requests notice a shorter timeout only when a socket arrives, so it gives the kernel a socket
// that nothing serves.
func (m *mapping) failRequests() error {
	for _, socket := range m.handed {
		socket.Close()
	}
	m.handed = nil
	ours, theirs, err := pair()
	if err != nil {
		return err
	}
	defer ours.Close()
	defer theirs.Close()
	waits.Sleep(m.life, MinTimeout) // the kernel must have noticed that its sockets are closed
	c := m.config(&sockets{})
	c.Sockets, c.Timeout, c.DeadTimeout = append(c.Sockets, theirs), MinTimeout, MinTimeout
	err = m.callDriver(m.life, func() error { return m.driver().Reconfigure(c) })
	waits.Sleep(m.life, MinTimeout)
	return err
}
