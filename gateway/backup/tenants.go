package backup

import (
	"context"
	"fmt"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/backup/objects"
)

// A repository shows all its backups to whoever may use it. So a tenant has one of its own, below the URL of a target
// and with the target's key. Its name is TARGET:TENANT.
const tenantMark = ":"

// TargetOf returns the name of the repository that a tenant means by the name of a target. It returns ErrNotFound
// unless that is the tenant's target. The name may end in objects.AsOfMark and a time.
func TargetOf(t backend.Tenant, name string) (string, error) {
	target, _, _ := strings.Cut(name, objects.AsOfMark)
	own := t.BackupTo + tenantMark + t.Name
	if t.BackupTo == "" || target != t.BackupTo && target != own {
		return "", fmt.Errorf("%w: no such backup target: `backup target list` shows yours, and an admin gives you one with `tenant set --backup-to`", backend.ErrNotFound)
	}
	return own + name[len(target):], nil
}

// AddTenant makes the repository of a tenant in a target, unless it exists.
func (s *Service) AddTenant(ctx context.Context, target, tenant string) error {
	if err := checkTargetName(target); err != nil {
		return err
	}
	whole, err := s.reach(ctx, &Target{Name: target}, false) // Its disk must be mounted.
	if err != nil {
		return err
	}
	whole.Close()
	part, err := namedTarget(ctx, s.meta, target+tenantMark+tenant)
	if err != nil {
		return err
	}
	part.NoEncryption = true // The choice was made for the target.
	repo, err := part.open(ctx, true)
	if err == nil {
		repo.Close()
	}
	return err
}

// tenantsOf returns the names of the tenants that have a repository in a target.
func (s *Service) tenantsOf(ctx context.Context, target string) (names []string, err error) {
	all, err := s.gw.Tenants(ctx)
	for _, t := range all {
		if t.BackupTo == target && target != "" {
			names = append(names, t.Name)
		}
	}
	return names, err
}

// AddTenants calls AddTenant for each tenant of a target, whose disk may have been replaced.
func (s *Service) AddTenants(ctx context.Context, target string) error {
	names, err := s.tenantsOf(ctx, target)
	for i := 0; i < len(names) && err == nil; i++ {
		err = s.AddTenant(ctx, target, names[i])
	}
	return err
}

// CheckNoTenants returns ErrBusy if a tenant has a repository in a target.
func (s *Service) CheckNoTenants(ctx context.Context, target string) error {
	names, err := s.tenantsOf(ctx, target)
	if len(names) > 0 {
		return fmt.Errorf("%w: the tenant %s uses it: first `tenant set %[2]s --backup-to ''`", backend.ErrBusy, names[0])
	}
	return err
}
