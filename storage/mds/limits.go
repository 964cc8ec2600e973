package mds

import (
	"context"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// maxVolumeWarnings bounds the volumes that LimitWarnings names.
const maxVolumeWarnings = 10

// LimitWarnings implements backend.LimitWatcher.
func (m *MDS) LimitWarnings(ctx context.Context) (warnings []string, err error) {
	err = m.db.View(ctx, func(tx store.Txn) error {
		const cure = "remove targets, schedules or access rules that are not needed"
		count, size, err := store.RecordUse(tx)
		warnings = slices.Concat(
			backend.LimitWarning("the metadata store", count, backend.MaxRecords, "records", cure),
			backend.LimitWarning("the metadata store", size>>20, backend.MaxRecordBytes>>20, "MiB of records", cure))
		return err
	})
	if err != nil {
		return nil, err
	}
	crowded := 0
	err = m.db.crowded.review(ctx, m.db, func(tx store.Txn, v *store.Volume) (bool, error) {
		n, err := store.CountSnapshots(tx, v.ID)
		near := slices.Concat(
			backend.LimitWarning("volume "+v.Name, min(n, backend.MaxSnapshots), backend.MaxSnapshots, "snapshots", "remove some, or let its schedule keep fewer"),
			backend.LimitWarning("volume "+v.Name, int(v.Version)-1, backend.MaxVersion-1, "snapshots in its life", "go on with a `volume copy`"))
		if len(near) > 0 && v.State == backend.VolumeActive {
			crowded++
			if crowded <= maxVolumeWarnings {
				warnings = append(warnings, near...)
			}
		}
		return len(near) > 0, err
	})
	if crowded > maxVolumeWarnings {
		warnings = append(warnings, fmt.Sprintf("%d more volumes are near a limit of snapshots", crowded-maxVolumeWarnings))
	}
	return slices.Concat(warnings, m.Notes().Warnings, m.warningsOfSecrets()), err
}

// limitService implements pb's service Limits.
type limitService struct {
	pb.UnimplementedLimitsServer
	mds *MDS
}

func (s *limitService) ListLimitWarnings(ctx context.Context, _ *pb.ListLimitWarningsRequest) (*pb.LimitWarnings, error) {
	warnings, err := s.mds.LimitWarnings(ctx)
	return &pb.LimitWarnings{Warnings: warnings}, err
}
