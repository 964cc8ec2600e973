package volume

import (
	"context"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// errFollows: a change was submitted to a volume that only follows.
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
	if info.State == backend.VolumeRollingBack {
		return nil, info, fmt.Errorf("follow volume %q: %w", name, backend.ErrRollingBack)
	}
	// Sessions number changes. As there are none, any session will do.
	lease := backend.Lease{Volume: info, Epoch: info.Epoch, Session: 1}
	o.follows = true
	v, err = newVolume(ctx, meta, chunks, lease, o)
	if info.Source != 0 && errors.Is(err, backend.ErrNotFound) { // its owner may just have flattened it
		if now, err := meta.Volume(ctx, name); err == nil && now.Source == 0 {
			return Follow(ctx, meta, chunks, name, o)
		}
	}
	if err != nil {
		return nil, info, err
	}
	v.lease.markClaimed() // there is nothing to claim
	v.start()
	return v, info, nil
}

// checkExists returns ErrStaleEpoch if a volume that is followed was removed, which no lease prevents. After
// a purge, Meta finds none of its segments, but they are no holes.
func (m *segmentMap) checkExists(ctx context.Context) error {
	if !m.follows {
		return nil
	}
	updates, err := m.meta.Renew(ctx, []backend.Open{{Volume: m.id, Epoch: m.epoch, Follows: true}})
	if len(updates) == 1 && (updates[0].Volume.Size == 0 || updates[0].Volume.State == backend.VolumeRecycled) {
		return fmt.Errorf("%w: volume %q was removed", backend.ErrStaleEpoch, m.name)
	}
	return err
}
