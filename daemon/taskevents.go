package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/backup"
	"github.com/opencurve/curve-nbd/gateway/schedule"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/gateway/volumetask"
	"github.com/opencurve/curve-nbd/operate/events"
)

// taskEnded is for task.Runner.OnEnd. It feeds the metrics, the events and the time of a volume's last backup.
func (p *gatewayParts) taskEnded(s *server) func(context.Context, task.Task) {
	const kindBackup = "backup"
	ended := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "curve_tasks_ended_total", Help: "Tasks that have ended on this gateway."}, []string{"kind", "state"})
	ended.WithLabelValues(kindBackup, string(task.Failed)) // export it as 0, so that an alert sees the first failure as an increase
	p.backupsRefused = ended.WithLabelValues(kindBackup, "refused")
	s.metrics.MustRegister(ended)
	return func(ctx context.Context, t task.Task) {
		ended.WithLabelValues(t.Kind, string(t.State)).Inc()
		var b api.Backup
		if t.Kind == kindBackup && t.State == task.Done && json.Unmarshal(t.Result, &b) == nil {
			if err := p.monitor.NoteBackup(ctx, b); err != nil {
				s.log.Info("the page will not show this backup", "backup", b.Name, "error", err)
			}
		}
		var restored api.Restored
		if strings.HasSuffix(t.Kind, "restore") && t.State == task.Done && json.Unmarshal(t.Result, &restored) == nil {
			p.inheritSchedules(ctx, restored.Volume)
		}
		source := events.System
		if t.Tenant != "" {
			source = events.Tenant
		}
		p.events.Add(events.Event{Source: source, Who: "task " + t.ID, Action: t.Kind + " " + string(t.State), Subject: t.Subject, Detail: t.Error})
	}
}

// scheduleLog adds the events of schedules.
type scheduleLog struct{ events *events.Writer }

func (l scheduleLog) note(err error, action, subject, detail string) {
	if errors.Is(err, context.Canceled) || errors.Is(err, backend.ErrBusy) || errors.Is(err, backend.ErrExists) {
		return // a later turn or another gateway does the work
	} else if err != nil {
		action, detail = action+" failed", err.Error()
	}
	l.events.Add(events.Event{Source: events.Schedule, Who: "schedule", Action: action, Subject: subject, Detail: detail})
}

type scheduledSnapshots struct {
	*gateway.Gateway
	tasks *volumetask.Service
	scheduleLog
}

func (s scheduledSnapshots) CreateSnapshots(ctx context.Context, names []string) (_ []backend.VolumeInfo, err error) {
	for _, name := range names {
		failure := s.tasks.BeginSnapshot(ctx, name)
		s.note(failure, "volume snapshot create", name, "")
		err = errors.Join(err, failure)
	}
	return nil, err
}

func (s scheduledSnapshots) RemoveSnapshot(ctx context.Context, name string) (backend.VolumeInfo, error) {
	removed, err := s.Gateway.RemoveSnapshot(ctx, name)
	s.note(err, "volume snapshot rm", name, "expired")
	return removed, err
}

type scheduledBackups struct {
	*backup.Service
	scheduleLog
}

func (s scheduledBackups) StartScheduled(ctx context.Context, volume, target string, keep schedule.Keep) (string, error) {
	id, err := s.Service.StartScheduled(ctx, volume, target, keep)
	s.note(err, "backup create", volume, "target "+target)
	return id, err
}
