package mds

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/internal/version"
	"github.com/opencurve/curve-nbd/backend/mds/store"
)

// This file serves releases 1 and 2 during a rolling upgrade.

// checkServersKnowClones names a chunkserver whose replicas would stop at the first change of a clone. One
// that is away does not keep clones from being made.
func (m *MDS) checkServersKnowClones(ctx context.Context) error {
	if m.snapshots == nil || m.ClusterVersion() >= version.Clones.Since {
		return nil
	}
	servers, err := m.Servers(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, m.scale.Gateway().Glance)
	defer cancel()
	var calls errgroup.Group
	calls.SetLimit(stepsAtOnce)
	for _, s := range servers {
		calls.Go(func() error {
			if err := m.snapshots.CheckClones(ctx, s.ID); errors.Is(err, backend.ErrNotSupported) {
				return err
			}
			return nil
		})
	}
	return calls.Wait()
}

// KeepAlive renews all opens of an owner. Gateways of release 1 send it instead of Renew.
func (m *MDS) KeepAlive(ctx context.Context, owner string) error {
	if err := store.CheckOwner(owner); err != nil {
		return fmt.Errorf("keep alive: %w", err)
	}
	m.renewals.owners.see(owner)
	return m.usable(ctx)
}

// date stores an uptime for those of the volumes that are in the recycle bin without one, as version 0.3.0 leaves them.
func (m *MDS) date(ctx context.Context, ids []backend.VolumeID, now time.Duration) error {
	return m.db.Update(ctx, func(tx store.Txn) error {
		for _, id := range ids {
			v, err := store.GetVolume(tx, id)
			if errors.Is(err, backend.ErrNotFound) {
				continue
			} else if err != nil {
				return err
			}
			at, err := store.RemovalUptime(tx, v)
			if err == nil && at == 0 {
				err = store.PutRemovalUptime(tx, v, now)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}
