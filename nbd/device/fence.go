package device

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/await"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/gateway"
)

// Epochs refuse the writes of a gateway that has lost a volume. But a gateway that restarts opens the volume with a
// new epoch, and its kernel would then write an outdated cache over what another machine has written meanwhile. So a
// Spec.Movable device names itself in a record, and is served under a new epoch only while the record still names it.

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

// hold makes a new mapping the holder of the volume that it has open. One machine alone needs no holder.
func (m *mapping) hold(ctx context.Context) error {
	if !m.record.Movable || m.record.ReadOnly || m.manager.records == nil {
		return nil
	}
	v, err := m.manager.gateway.Volume(ctx, m.record.Volume)
	if err != nil {
		return err
	}
	m.manager.amend(m, func(r *record) { r.Holder = holderKey(v.ID) })
	if _, err := records.Update(ctx, m.manager.records, m.record.Holder, func(backend.Record) ([]byte, error) { return []byte(m.record.Backend), nil }); err != nil {
		return err
	}
	return m.manager.save()
}

// holderRecord returns errMoved unless the record names this mapping.
func (m *mapping) holderRecord(ctx context.Context) (backend.Record, error) {
	if m.manager.records == nil {
		return backend.Record{}, errors.New("this gateway is not on the cluster of the device's volume")
	}
	r, err := m.manager.records.Record(ctx, m.record.Holder)
	if errors.Is(err, backend.ErrNotFound) || err == nil && string(r.Data) != m.record.Backend {
		err = errMoved
	}
	return r, err
}

func (m *mapping) dropHolder() {
	if m.record.Holder == "" {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), holderTimeout)
	defer cancel()
	if r, err := m.holderRecord(ctx); err == nil {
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
