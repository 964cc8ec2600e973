package device

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/backend/records"
)

// This file handles devices that a gateway of release 3 or 4 has mapped. They have no stamp. Such a device writes its
// identifier into a "holder" record instead, and counts as outdated once another device has overwritten it. checkHolder
// applies that rule after an upgrade of the device's gateway. displaceHolder fences a device whose gateway is not
// upgraded yet.

func holderKey(id backend.VolumeID) string { return fmt.Sprint("device-holder/", uint64(id)) }

// holding is the state file's reference to the holder record of such a device.
type holding struct {
	// Holder is the key of the record, and HolderVersion the version with which it was written.
	Holder        string `json:"holder,omitempty"`
	HolderVersion uint64 `json:"holder_version,omitempty"`
	// Displaces says that the record named another device before.
	Displaces bool `json:"displaces,omitempty"`
}

// checkHolder returns attach.ErrOutdated if a device has no stamp yet, and another has replaced it in its record.
func (m *Manager) checkHolder(ctx context.Context, r record) error {
	if r.Holder == "" || r.Stamp != 0 {
		return nil
	} else if m.records == nil {
		return errors.New("this gateway is not on the cluster of the device's volume")
	}
	switch found, err := m.records.Record(ctx, r.Holder); {
	case err != nil && !errors.Is(err, backend.ErrNotFound), err == nil && string(found.Data) == r.Backend:
		return err
	case r.fencesAfterRestore() || found.Version > r.HolderVersion:
		return attach.ErrOutdated
	}
	return nil
}

// displaceHolder overwrites the holder record of r's volume with r's identifier, if that record names a device of
// another machine.
func (m *Manager) displaceHolder(ctx context.Context, r record) error {
	if m.records == nil || r.Store != "" {
		return nil
	}
	v, err := m.gateway.Volume(ctx, r.Volume)
	if err != nil {
		return err
	}
	errNobody := errors.New("no device is to be displaced")
	_, err = records.Update(ctx, m.records, holderKey(v.ID), func(old backend.Record) ([]byte, error) {
		if old.Version == 0 || slices.ContainsFunc(m.list(), func(here *mapping) bool { return here.record.Backend == string(old.Data) }) {
			return nil, errNobody
		}
		return []byte(r.Backend), nil
	})
	if errors.Is(err, errNobody) {
		return nil
	}
	return err
}

// learnBlockSize asks the kernel for what a gateway up to version 0.4.0 may not have recorded.
func (m *mapping) learnBlockSize() error {
	st, err := m.manager.system.State(m.record.Index)
	if err == nil {
		m.manager.amend(m, func(r *record) { r.BlockSize = st.BlockSize })
	}
	return err
}

// extendKernelTimeout makes the kernel keep a slow connection, for a device that a gateway up to version 0.4.0 has
// mapped without that setting.
func (m *mapping) extendKernelTimeout() error {
	change := m.change()
	change.Resend = m.record.Timeout
	// This does not take the turn, because only the helper process waits for this change.
	err := m.manager.system.Change(m.life, change)
	if m.life.Err() == nil {
		m.manager.amend(m, func(r *record) { r.LongTimeout = true }) // on an error too, which is logged: it would fail again
	}
	return err
}
