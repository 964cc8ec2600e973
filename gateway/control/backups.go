package control

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/opencurve/curve-nbd/gateway/backup"
	"github.com/opencurve/curve-nbd/gateway/backup/objects"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/gateway/schedule"
	"github.com/opencurve/curve-nbd/gateway/task"
)

// AddBackups has the server answer the calls of backups.proto. Call it before Serve.
func (s *Server) AddBackups(backups *backup.Service, schedules *schedule.Scheduler, tasks *task.Runner) {
	controlpb.RegisterBackupsServer(s, &backupService{backups: backups, schedules: schedules, tasks: tasks})
}

// Backups has the calls of backups.proto.
func (c *Client) Backups() controlpb.BackupsClient { return controlpb.NewBackupsClient(c.conn) }

// backupService ends its calls to a backup place before the caller's deadline, so that the error names the backup place
// and not the gateway.
type backupService struct {
	controlpb.UnsafeBackupsServer
	backups   *backup.Service
	schedules *schedule.Scheduler
	tasks     *task.Runner
}

func placeOf(p *controlpb.BackupPlace) backup.Target {
	return backup.Target{Name: p.GetName(), Key: p.GetKey(), NoEncryption: p.GetNoEncryption(), Plaintext: p.GetPlaintext(), Location: objects.Location{
		URL: p.GetUrl(), Endpoint: p.GetEndpoint(), Region: p.GetRegion(),
		AccessKey: p.GetAccessKey(), SecretKey: p.GetSecretKey(), SessionToken: p.GetSessionToken(),
		Expires: p.GetExpires(), Profile: p.GetProfile(), InstanceRole: p.GetInstanceRole(),
		Addressing: p.GetAddressing(), DualStack: p.GetDualStack(), Authorities: p.GetAuthorities(),
	}}
}

func startedTask(t task.Task, err error) (*controlpb.Task, error) { return taskOf(t), err }

func document(v any, err error) (*controlpb.Document, error) {
	if err != nil {
		return nil, err
	}
	data, err := json.Marshal(v)
	return &controlpb.Document{Json: data}, err
}

func (s *backupService) CreateBackup(ctx context.Context, req *controlpb.CreateBackupRequest) (*controlpb.Task, error) {
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()
	return startedTask(s.backups.Create(ctx, req.GetVolumeOrSnapshot(), placeOf(req.GetPlace())))
}

func (s *backupService) RestoreBackup(ctx context.Context, req *controlpb.RestoreBackupRequest) (*controlpb.Task, error) {
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()
	o := backup.RestoreOptions{Pool: req.GetPool(), SkipDamaged: req.GetSkipDamaged(), Lazy: req.GetLazy(), Encrypt: req.GetEncrypt(), Plaintext: req.GetPlaintext()}
	return startedTask(s.backups.RestoreWith(ctx, placeOf(req.GetPlace()), req.GetBackup(), req.GetVolume(), o))
}

func (s *backupService) VerifyBackups(ctx context.Context, req *controlpb.VerifyBackupsRequest) (*controlpb.Task, error) {
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()
	return startedTask(s.backups.Verify(ctx, placeOf(req.GetPlace()), req.GetBackup(), req.GetData()))
}

func (s *backupService) PruneBackups(ctx context.Context, req *controlpb.PruneBackupsRequest) (*controlpb.Task, error) {
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()
	return startedTask(s.backups.Prune(ctx, placeOf(req.GetPlace()), req.GetAllClusters()))
}

func (s *backupService) ListBackups(ctx context.Context, req *controlpb.ListBackupsRequest) (*controlpb.Document, error) {
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()
	list, advice, err := s.backups.List(ctx, placeOf(req.GetPlace()), req.GetVolume())
	answer, err := document(list, err)
	if err == nil {
		answer.Advice = advice
	}
	return answer, err
}

func (s *backupService) RemoveBackup(ctx context.Context, req *controlpb.RemoveBackupRequest) (*controlpb.Document, error) {
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()
	return document(s.backups.Remove(ctx, placeOf(req.GetPlace()), req.GetBackup()))
}

func (s *backupService) AbandonBackup(ctx context.Context, req *controlpb.AbandonBackupRequest) (*controlpb.Document, error) {
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()
	return document(s.backups.Abandon(ctx, req.GetVolume()))
}

func (s *backupService) AddBackupTarget(ctx context.Context, req *controlpb.BackupPlace) (*controlpb.Document, error) {
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()
	if err := s.backups.AddTarget(ctx, placeOf(req)); err != nil {
		return nil, err
	}
	if err := s.backups.AddTenants(ctx, req.GetName()); err != nil {
		return nil, fmt.Errorf("the target is added, but not the repositories of its tenants: %w", err)
	}
	return document(s.backups.Targets(ctx))
}

func (s *backupService) RemoveBackupTarget(ctx context.Context, req *controlpb.BackupPlace) (*controlpb.Document, error) {
	if err := checkUnscheduled(ctx, s.schedules, req.GetName()); err != nil {
		return nil, err
	}
	if err := s.backups.CheckNoTenants(ctx, req.GetName()); err != nil {
		return nil, err
	}
	if err := s.backups.RemoveTarget(ctx, req.GetName()); err != nil {
		return nil, err
	}
	return document(s.backups.Targets(ctx))
}

func (s *backupService) ListBackupTargets(ctx context.Context, _ *controlpb.ListBackupTargetsRequest) (*controlpb.Document, error) {
	return document(s.backups.Targets(ctx))
}
