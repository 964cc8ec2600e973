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
// A Spec.Movable device also fails if its record is lost, as in a restore of the metadata.

var errMoved = errors.New("the volume was attached on another machine since, so this device fails all requests: unmap it")

// holderTimeout bounds the removal of the record. One that stays does no harm.
const holderTimeout = 3 * time.Second

func holderKey(id backend.VolumeID) string { return fmt.Sprint("device-holder/", uint64(id)) }

// handle opens the volume for one connection.
func (m *mapping) handle(ctx context.Context) (*gateway.Handle, error) {
	if m.record.ReadOnly && (m.record.Movable || m.manager.gateway.Traits().OtherWriters) {
		return m.manager.gateway.OpenToRead(ctx, m.record.Volume)
	}
	if m.record.Holder != "" && m.epoch == 0 { // do not take the volume from a newer holder that restarts
		if _, err := m.holderRecord(ctx); err != nil {
			return nil, err
		}
	}
	h, err := m.manager.gateway.Open(ctx, m.record.Volume)
	if err != nil || m.record.Holder == "" || h.Epoch() == m.epoch {
		return h, err
	}
	if _, err := m.holderRecord(ctx); err != nil {
		h.Release()
		return nil, err
	}
	m.epoch = h.Epoch()
	return h, nil
}

// hold makes a new mapping the holder of the volume that it has open. One machine alone needs no holder, and devices
// of one machine do not displace each other. Only a Spec.Movable device fails for want of its record.
func (m *mapping) hold(ctx context.Context) error {
	sibling := func(other *mapping) bool { return other != m && other.device().Volume == m.record.Volume }
	if m.record.ReadOnly || m.manager.records == nil || slices.ContainsFunc(m.manager.list(), sibling) {
		return nil
	}
	err := m.writeHolder(ctx)
	if err != nil && !m.record.Movable && ctx.Err() == nil {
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
	m.manager.amend(m, func(r *record) { r.Holder, r.HolderVersion, r.Displaces = holderKey(v.ID), version, displaces })
	return m.manager.save()
}

// holderRecord returns errMoved if another device has had the volume since. A record that is not this mapping's has version 0.
func (m *mapping) holderRecord(ctx context.Context) (backend.Record, error) {
	if m.manager.records == nil {
		return backend.Record{}, errors.New("this gateway is not on the cluster of the device's volume")
	}
	r, err := m.manager.records.Record(ctx, m.record.Holder)
	switch {
	case err != nil && !errors.Is(err, backend.ErrNotFound), err == nil && string(r.Data) == m.record.Backend:
		return r, err
	case m.record.Movable || r.Version > m.record.HolderVersion:
		return backend.Record{}, errMoved
	}
	return backend.Record{}, nil
}

// dropHolder leaves a record that has displaced another: the device of that one may still be waiting for its gateway.
func (m *mapping) dropHolder() {
	if m.record.Holder == "" || m.record.Displaces {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), holderTimeout)
	defer cancel()
	if r, err := m.holderRecord(ctx); err == nil && r.Version != 0 {
		_ = m.manager.records.DeleteRecord(ctx, r.Key, r.Version)
	}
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
