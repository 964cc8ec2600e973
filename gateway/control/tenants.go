package control

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/backup"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/gateway/schedule"
)

// AddTenants has the server answer the calls of tenants.proto. Call it before Serve.
func (s *Server) AddTenants(g *gateway.Gateway, backups *backup.Service, schedules *schedule.Scheduler) {
	s.service.tenants = g
	controlpb.RegisterTenantsServer(s, &tenantService{service: s.service, gateway: g, backups: backups, schedules: schedules})
}

// Tenants has the calls of tenants.proto.
func (c *Client) Tenants() controlpb.TenantsClient { return controlpb.NewTenantsClient(c.conn) }

type tenantService struct {
	controlpb.UnsafeTenantsServer
	service   *service
	gateway   *gateway.Gateway
	backups   *backup.Service
	schedules *schedule.Scheduler
}

func (s *tenantService) SetTenant(ctx context.Context, req *controlpb.SetTenantRequest) (*controlpb.TenantChanged, error) {
	if _, err := s.gateway.Tenant(ctx, req.GetName()); errors.Is(err, backend.ErrNotFound) {
		inDirectory := func(name string) bool { return strings.HasPrefix(name, req.GetName()+"/") }
		if err := s.service.checkNoOtherClient(ctx, req.GetName(), inDirectory); err != nil {
			return nil, err
		}
	}
	return &controlpb.TenantChanged{}, s.gateway.ChangeTenant(ctx, req.GetName(), func(t *backend.Tenant) error {
		if t.Removed && !req.GetRevive() {
			return fmt.Errorf("%w: a removed tenant had this name, and its certificates and backups would count again: choose another name, or give --revive", backend.ErrExists)
		}
		t.Removed = false
		replace(&t.Quota.Bytes, req.QuotaBytes)
		replace(&t.Quota.Volumes, req.Volumes)
		replace(&t.Quota.Snapshots, req.Snapshots)
		replace(&t.QoS.IOPS, req.Iops)
		replace(&t.QoS.BPS, req.Bps)
		if former, none := backup.TargetOf(*t, t.BackupTo); none == nil && req.BackupTo != nil && *req.BackupTo != t.BackupTo {
			if err := checkUnscheduled(ctx, s.schedules, former); err != nil {
				return fmt.Errorf("its backup target %s: %w", t.BackupTo, err)
			}
		}
		replace(&t.BackupTo, req.BackupTo)
		if req.GetBackupTo() == "" {
			return nil
		}
		ctx, cancel := beforeDeadline(ctx)
		defer cancel()
		return s.backups.AddTenant(ctx, req.GetBackupTo(), req.GetName())
	})
}

// replace sets a value, if another one is given.
func replace[T any](value, given *T) {
	if given != nil {
		*value = *given
	}
}

func (s *tenantService) RemoveTenant(ctx context.Context, req *controlpb.RemoveTenantRequest) (*controlpb.TenantChanged, error) {
	if _, err := s.gateway.Tenant(ctx, req.GetName()); err != nil {
		return nil, err
	}
	return &controlpb.TenantChanged{}, s.gateway.ChangeTenant(ctx, req.GetName(), func(t *backend.Tenant) error {
		t.Removed = true
		return nil
	})
}
