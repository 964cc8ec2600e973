package curvebs

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
)

// A volume of CurveBS can be the primary of a mirror, and can hand that role over. It cannot receive rounds, which
// would need two snapshots at once. A volume's role is stored only in the record of the mirror.

var _ pairing.Store = (*meta)(nil)

// mirrorOf returns the mirror of a volume as it was last read, or the zero record.
func (c *Cluster) mirrorOf(id backend.VolumeID) pairing.Record {
	for _, r := range c.mirrors.all() {
		if slices.ContainsFunc(r.Members, func(m pairing.Member) bool { return m.Volume == id }) {
			return r
		}
	}
	return pairing.Record{}
}

// isDemoted says whether a volume has handed the role of the primary over.
func (c *Cluster) isDemoted(id backend.VolumeID) bool {
	r := c.mirrorOf(id)
	return r.ID != "" && r.State != pairing.Primary
}

// PutMirror implements pairing.Store.
func (m *meta) PutMirror(ctx context.Context, u pairing.Update) (stored backend.Record, err error) {
	if err := m.checkMirror(ctx, u); err != nil || u.Try {
		return stored, err
	}
	stored.Key = pairing.Prefix + u.Record.ID
	if u.Remove {
		err = m.DeleteRecord(ctx, stored.Key, u.Version)
	} else if stored.Data, err = json.Marshal(u.Record); err == nil {
		stored.Version, err = m.PutRecord(ctx, stored.Key, stored.Data, u.Version)
	}
	if err != nil {
		return stored, err
	}
	return stored, m.readRecords(ctx)
}

func (m *meta) checkMirror(ctx context.Context, u pairing.Update) error {
	if len(u.Create) > 0 || len(u.Seal) > 0 || len(u.Sizes) > 0 {
		return pairing.ErrOnlySends
	}
	if err := u.Record.Check(); err != nil {
		return err
	}
	if err := m.readRecords(ctx); err != nil {
		return err
	}
	for _, member := range u.Record.Members {
		if other := m.mirrorOf(member.Volume); other.ID != "" && other.ID != u.Record.ID {
			return fmt.Errorf("%w: volume %q has another mirror: see `volume mirror list`", backend.ErrExists, member.Name)
		}
	}
	for id, epoch := range u.Epochs {
		s, err := m.sessionOf(id, epoch)
		if err == nil {
			_, err = s.refresh(ctx)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// DateSnapshot implements pairing.Store.
func (m *meta) DateSnapshot(context.Context, backend.VolumeID, time.Time) error {
	return pairing.ErrOnlySends
}
