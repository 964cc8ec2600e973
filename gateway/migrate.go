package gateway

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// A disk normally keeps its volume against writes through other gateways. The disk of a virtual machine that migrates
// must not: it is attached on two hosts at once, and the volume follows the writes. So such a disk is opened like the
// export of an NBD client, but its front end hears of a takeover, and can record it before any write is served.

// CheckMigratable returns backend.ErrNotSupported if a volume cannot follow the writes of its disks.
func (g *Gateway) CheckMigratable() error {
	if g.traits.OtherWriters {
		return fmt.Errorf("%w: a volume on CurveBS cannot be taken over from a gateway that has it open", backend.ErrNotSupported)
	}
	return nil
}

// OpenMigratable is Open for a disk whose volume a write through another gateway may take over.
func (g *Gateway) OpenMigratable(ctx context.Context, name string) (*Handle, error) {
	return migratable(g.openFor(ctx, name, false))
}

// StandByMigratable is OpenMigratable for a disk that can wait in standby while another gateway has its volume. It
// calls record as soon as the volume is here, and before any write is served. If record fails, so does the open or the
// takeover. After backend.ErrUnreachable, a takeover is repeated.
func (g *Gateway) StandByMigratable(ctx context.Context, name string, record func(context.Context) error) (*Handle, error) {
	h, err := migratable(g.openFor(ctx, name, true))
	if err != nil {
		return nil, err
	}
	if s := h.export.standby.Load(); s != nil {
		err = s.onTakeOver(ctx, h, record)
	} else {
		err = record(ctx)
	}
	if err != nil {
		h.Release()
		return nil, err
	}
	return h, nil
}

// migratable keeps the export of a new handle from being marked as a disk, such as by a `volume export` beside it.
func migratable(h *Handle, err error) (*Handle, error) {
	if err == nil {
		h.migratable = true
		h.export.migratable.Add(1)
	}
	return h, err
}

// endMigratable undoes what the opens above have noted for a handle, when that is released.
func (h *Handle) endMigratable() {
	h.export.migratable.Add(-1)
	if s := h.export.standby.Load(); s != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.recorders, h)
	}
}

// onTakeOver has record called at the takeover, or now if that has just happened.
func (s *standby) onTakeOver(ctx context.Context, h *Handle, record func(context.Context) error) error {
	if err := s.acquireTurn(ctx); err != nil { // a takeover that is under way would miss it
		return err
	}
	defer func() { <-s.turn }()
	if !s.follows() {
		return record(ctx)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.recorders == nil {
		s.recorders = map[*Handle]func(context.Context) error{}
	}
	s.recorders[h] = record
	return nil
}

// recordTakeOver calls the functions that StandByMigratable was given. The caller has the turn.
func (s *standby) recordTakeOver(ctx context.Context) error {
	s.mu.Lock()
	all := slices.Collect(maps.Values(s.recorders))
	s.mu.Unlock()
	for _, record := range all {
		if err := record(ctx); err != nil {
			return err
		}
	}
	return nil
}
