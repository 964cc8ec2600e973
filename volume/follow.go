package volume

import (
	"context"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
)

// errFollows refuses a change of a volume that is only followed.
var errFollows = fmt.Errorf("%w: another gateway has the volume open, this one only reads it", backend.ErrReadOnly)

// Follow opens a volume for reading while another gateway has it open. The backend must have
// replicas. Follow takes no lease: reads use the owner's epoch, and so do not disturb the owner. A
// read sees every change that any gateway acknowledged before the read was submitted.
//
// After the next open of the volume, requests fail with backend.ErrStaleEpoch, and the caller must
// follow it again. Try declines every valid request, as the caller may have to submit it to another
// open. info says who has the volume open.
func Follow(ctx context.Context, meta backend.Meta, chunks backend.Chunks, name string, o Options) (v *Volume, info backend.VolumeInfo, err error) {
	if backend.TraitsOf(meta, chunks).Replicas == nil {
		return nil, info, fmt.Errorf("follow volume %q: %w: only one gateway can reach this storage", name, backend.ErrNotSupported)
	}
	if info, err = meta.Volume(ctx, name); err != nil {
		return nil, info, err
	}
	if err := pairing.CheckWhole(info.State); err != nil {
		return nil, info, fmt.Errorf("follow volume %q: %w", name, err)
	}
	// A session only numbers changes, and a follower makes none, so any session will do.
	lease := backend.Lease{Volume: info, Epoch: info.Epoch, Session: 1}
	o.follows = true
	v, err = newVolume(ctx, meta, chunks, lease, o)
	if err == nil {
		v.lease.markClaimed() // there is nothing to claim
		v.start()
		if err = v.segments.checkLayout(ctx); err != nil {
			_ = v.Close(ctx) // it has no lease and no requests
		}
	}
	if errors.Is(err, errLayout) {
		return Follow(ctx, meta, chunks, name, o)
	} else if info.Source != 0 && errors.Is(err, backend.ErrNotFound) { // its owner may just have flattened it
		if now, err := meta.Volume(ctx, name); err == nil && now.Source == 0 {
			return Follow(ctx, meta, chunks, name, o)
		}
	}
	if err != nil {
		return nil, info, err
	}
	return v, info, nil
}

// errLayout makes a follower follow its volume anew.
//
// A follower combines facts that it has learned at different times: whether the volume is a clone, and where its
// segments are. The chunks that it knows refuse it once they have moved or have seen a newer epoch. But a later answer
// of Meta may belong to another layout. After a flatten and a move by release 4, the new chunks no longer record which
// blocks hide the source; after a purge, Meta finds no segments although they are not holes. So a follower uses an
// answer about a segment only after checkLayout has confirmed that the volume is still the one that it opened.

var errLayout = fmt.Errorf("%w: it was flattened, rolled back or removed", backend.ErrStaleEpoch)

// hasLayout reports whether a follower can still read its volume, given Meta's present description of it.
func (v *common) hasLayout(now backend.VolumeInfo) bool {
	sameSource := (now.Source != 0) == v.hasSource
	return now.Size > 0 && now.State != backend.VolumeRecycled && pairing.CheckWhole(now.State) == nil && sameSource
}

// checkLayout returns ErrStaleEpoch if a follower has to follow its volume anew.
func (m *segmentMap) checkLayout(ctx context.Context) error {
	if !m.follows {
		return nil
	}
	updates, err := m.meta.Renew(ctx, []backend.Open{{Volume: m.id, Epoch: m.epoch, Follows: true}})
	if len(updates) == 1 && !m.hasLayout(updates[0].Volume) {
		return fmt.Errorf("volume %q: %w", m.name, errLayout)
	}
	return err
}
