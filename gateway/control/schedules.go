package control

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/gateway/schedule"
)

func (s *backupService) SetSchedule(ctx context.Context, req *controlpb.ScheduleRequest) (*controlpb.Document, error) {
	if err := s.backups.CheckSchedule(ctx, req.GetVolume(), req.GetTarget()); err != nil {
		return nil, err
	}
	err := s.schedules.Set(ctx, schedule.Schedule{
		Volume: req.GetVolume(), Target: req.GetTarget(), Every: time.Duration(req.GetEveryNs()), Lock: time.Duration(req.GetLockNs()),
		Keep: schedule.Keep{Last: int(req.GetKeepLast()), Daily: int(req.GetKeepDaily()), Weekly: int(req.GetKeepWeekly())},
	})
	if err != nil {
		return nil, err
	}
	return s.ListSchedules(ctx, req)
}

func (s *backupService) RemoveSchedule(ctx context.Context, req *controlpb.ScheduleRequest) (*controlpb.Document, error) {
	if err := s.schedules.Remove(ctx, req.GetVolume(), req.GetTarget()); err != nil {
		return nil, err
	}
	return s.ListSchedules(ctx, req)
}

func (s *backupService) ListSchedules(ctx context.Context, req *controlpb.ScheduleRequest) (*controlpb.Document, error) {
	errorOf, err := s.tasks.Errors(ctx)
	if err != nil {
		return nil, err
	}
	all, err := s.schedules.ListVolume(ctx, strings.TrimPrefix(req.GetVolume(), "/"))
	list := []api.Schedule{}
	for _, one := range all {
		list = append(list, api.Schedule{
			Volume: one.Volume, VolumeID: uint64(one.VolumeID), Target: one.Target, EverySeconds: int64(one.Every / time.Second),
			KeepLast: one.Keep.Last, KeepDaily: one.Keep.Daily, KeepWeekly: one.Keep.Weekly, LockSeconds: int64(one.Lock / time.Second),
			NextAt: one.Next.UTC().Format(time.RFC3339), Inherited: one.Inherited, Paused: one.Paused, Task: one.Task, Error: cmp.Or(one.Error, errorOf[one.Task]),
		})
		if one.VolumeID == 0 { // A directory takes no turns.
			list[len(list)-1].NextAt = ""
		}
	}
	return document(list, err)
}

// checkUnscheduled returns ErrBusy if a schedule uses a backup target, or the repository of a tenant in it.
func checkUnscheduled(ctx context.Context, schedules *schedule.Scheduler, target string) error {
	all, err := schedules.List(ctx)
	for _, one := range all {
		if target != "" && strings.HasPrefix(one.Target+":", target+":") && !one.Inherited {
			return fmt.Errorf("%w: a schedule uses it: first `volume schedule rm %s --to %s`", backend.ErrBusy, one.Volume, one.Target)
		}
	}
	return err
}
