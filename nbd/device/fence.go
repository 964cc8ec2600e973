package device

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/await"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/gateway"
)

// Epochs refuse the writes of a gateway that has lost a volume. But a gateway that restarts opens the volume with a
// new epoch, and its kernel would then write an outdated cache over what another machine has written meanwhile. So a
// writable device names itself in a record, and is not served under a new epoch once a later device has done so.
// A device in standby does that when it gets the volume, which is usually at its first write.

var errMoved = errors.New("the volume was attached on another machine since, so this device fails all requests: unmap it")

// holderTimeout bounds the removal of the record. One that stays does no harm.
const holderTimeout = 3 * time.Second

func holderKey(id backend.VolumeID) string { return fmt.Sprint("device-holder/", uint64(id)) }

// holding is what a mapping knows of the record that names it. It is zero until there is one.
type holding struct {
	// Holder is the key of the record, and HolderVersion the version with which it was written.
	Holder        string `json:"holder,omitempty"`
	HolderVersion uint64 `json:"holder_version,omitempty"`
	// Displaces says that the record named another device before.
	Displaces bool `json:"displaces,omitempty"`
}

// needsHolder says that other machines are expected to use the volume, so that the device must fail if it cannot write
// or find its record, as after a restore of the metadata. Any other device then goes on without the protection.
func (r *record) needsHolder() bool { return r.Movable || r.Standby }

func (m *mapping) holding() holding {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.record.holding
}

// handle opens the volume for one connection.
func (m *mapping) handle(ctx context.Context) (*gateway.Handle, error) {
	g, held := m.manager.gateway, m.holding().Holder != ""
	switch {
	case m.record.ReadOnly && (m.record.Movable || g.Traits().OtherWriters):
		return g.OpenToRead(ctx, m.record.Volume)
	case m.record.Standby && !held:
		return g.StandByMigratable(ctx, m.record.Volume, m.hold)
	case held && (m.epoch == 0 || m.record.Standby): // do not take the volume from a newer holder that restarts
		if _, err := m.holderRecord(ctx); err != nil {
			return nil, err
		}
	}
	open := g.Open
	if m.record.Standby {
		open = g.OpenMigratable
	}
	h, err := open(ctx, m.record.Volume)
	if err != nil || !held || h.Epoch() == m.epoch {
		return h, err
	}
	if _, err := m.holderRecord(ctx); err != nil {
		h.Release()
		return nil, err
	}
	m.epoch = h.Epoch()
	return h, nil
}

// hold makes a mapping the holder of the volume that it has just got, unless it is that already. One machine alone
// needs no holder, and devices of one machine do not displace each other.
func (m *mapping) hold(ctx context.Context) error {
	sibling := func(other *mapping) bool { return other != m && other.device().Volume == m.record.Volume }
	if m.record.ReadOnly || m.manager.records == nil || m.holding().Holder != "" || slices.ContainsFunc(m.manager.list(), sibling) {
		return nil
	}
	err := m.writeHolder(ctx)
	if err != nil && !m.record.needsHolder() && ctx.Err() == nil {
		m.manager.log.Warn("this device would not notice if another machine mapped its volume while the gateway is stopped", "volume", m.record.Volume, "error", err)
		return nil
	}
	return err
}

func (m *mapping) writeHolder(ctx context.Context) error {
	v, err := m.manager.gateway.Volume(ctx, m.record.Volume)
	if err != nil {
		return err
	}
	displaces := false
	version, err := records.Update(ctx, m.manager.records, holderKey(v.ID), func(old backend.Record) ([]byte, error) {
		displaces = displaces || old.Version != 0
		return []byte(m.record.Backend), nil
	})
	if err != nil {
		return err
	}
	m.manager.amend(m, func(r *record) { r.holding = holding{holderKey(v.ID), version, displaces} })
	if err = m.manager.save(); err != nil && m.record.Standby { // the next gateway would let it take the volume again
		m.manager.amend(m, func(r *record) { r.holding = holding{} })
	}
	return err
}

// holderRecord returns errMoved if another device has had the volume since. A record that is not this mapping's has version 0.
func (m *mapping) holderRecord(ctx context.Context) (backend.Record, error) {
	if m.manager.records == nil {
		return backend.Record{}, errors.New("this gateway is not on the cluster of the device's volume")
	}
	own := m.holding()
	r, err := m.manager.records.Record(ctx, own.Holder)
	switch {
	case err != nil && !errors.Is(err, backend.ErrNotFound), err == nil && string(r.Data) == m.record.Backend:
		return r, err
	case m.record.needsHolder() || r.Version > own.HolderVersion:
		return backend.Record{}, errMoved
	}
	return backend.Record{}, nil
}

// dropHolder leaves a record that has displaced another: the device of that one may still be waiting for its gateway.
func (m *mapping) dropHolder() {
	if own := m.holding(); own.Holder == "" || own.Displaces {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), holderTimeout)
	defer cancel()
	if r, err := m.holderRecord(ctx); err == nil && r.Version != 0 {
		_ = m.manager.records.DeleteRecord(ctx, r.Key, r.Version)
	}
}

// hasMigrated says that the volume of a Spec.Standby device has moved on, so that nothing can be written back to it.
func (m *mapping) hasMigrated(ctx context.Context) bool {
	m.mu.Lock()
	h, state := m.anchor, m.state
	m.mu.Unlock()
	return m.record.Standby && (state == StateMoved || h != nil && errors.Is(h.ProveOwner(ctx), backend.ErrStaleEpoch))
}

// failRequests ends the waiting of a device, but keeps its number taken. Waiting requests learn of a shorter timeout
// only when a socket arrives.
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
	await.Sleep(m.life, MinTimeout) // the kernel must have noticed that its sockets are closed
	c := m.config(&sockets{})
	c.Sockets, c.Timeout, c.DeadTimeout = append(c.Sockets, theirs), MinTimeout, MinTimeout
	err = m.ask(m.life, func() error { return m.driver().Reconfigure(c) })
	await.Sleep(m.life, MinTimeout)
	return err
}
