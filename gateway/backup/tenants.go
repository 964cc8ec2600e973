package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/backup/objects"
	"github.com/opencurve/curve-nbd/gateway/backup/repository"
	"github.com/opencurve/curve-nbd/internal/problem"
)

// A repository shows all its backups to whoever may use it. So a tenant has one of its own, below the URL of a target
// and with the target's key. Its name is TARGET:TENANT.
const (
	tenantMark = ":"
	tenantsDir = "tenants"
)

// part returns the place of a tenant's repository in t.
func (t Target) part(tenant string) Target {
	when := asOf(t.URL)
	t.URL = strings.TrimSuffix(strings.TrimSuffix(t.URL, when), "/") + "/" + tenantsDir + "/" + tenant + when
	if t.Name != "" {
		t.Name += tenantMark + tenant
	}
	return t
}

// parts returns the places of the tenants' repositories in t: those that exist, also of former tenants, and those that
// should exist.
func (s *Service) parts(ctx context.Context, t Target, repo *repository.Repository) (all []Target, err error) {
	found, err := repo.Subdirs(ctx, tenantsDir)
	var expected []string
	if err == nil && asOf(t.URL) == "" {
		expected, err = s.tenantsOf(ctx, t.Name)
	}
	for _, name := range slices.Compact(slices.Sorted(slices.Values(append(found, expected...)))) {
		if backend.CheckTenantName(name) == nil {
			all = append(all, t.part(name))
		}
	}
	return all, err
}

// eachRepository calls do for the repository of a place, and then for those of its tenants. It goes on after an error,
// so that the damage of one repository does not hide that of another.
func (s *Service) eachRepository(ctx context.Context, t Target, do func(Target, *repository.Repository) error) error {
	repo, err := s.open(ctx, t, false)
	if err != nil {
		return err
	}
	defer repo.Close()
	parts, err := s.parts(ctx, t, repo)
	failures := []error{do(t, repo), err}
	for i := 0; i < len(parts) && ctx.Err() == nil; i++ {
		repo, err := s.open(ctx, parts[i], false)
		if err == nil {
			err = do(parts[i], repo)
			repo.Close()
		} else if errors.Is(err, repository.ErrEmpty) { // That is damage of the place, and no mistake in its name.
			err = fmt.Errorf("%w: the repository is lost: %v", backend.ErrChecksum, err)
		}
		if err != nil {
			failures = append(failures, fmt.Errorf("%s: %w", cmp.Or(parts[i].Name, parts[i].URL), err))
		}
	}
	return cmp.Or(errors.Join(failures...), ctx.Err())
}

// partsAdvice says where the backups of tenants are, if some of those may be meant by a name. It returns "" otherwise.
func (s *Service) partsAdvice(ctx context.Context, t Target, repo *repository.Repository, name string) string {
	parts, _ := s.parts(ctx, t, repo) // The answer is right without the advice.
	var places []string
	for _, part := range parts {
		if name == "" || part.URL == t.part(backend.TopDirectory(name)).URL {
			places = append(places, cmp.Or(part.Name, part.URL))
		}
	}
	if len(places) == 0 {
		return ""
	}
	return fmt.Sprintf("the backups of tenants are in places of their own: %.1000s", strings.Join(places, ", "))
}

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
	place := Target{Name: target}
	whole, err := s.reach(ctx, &place, false) // Its disk must be mounted.
	if err != nil {
		return err
	}
	whole.Close()
	part := place.part(tenant)
	part.NoEncryption = true // The choice was made for the target.
	repo, err := part.open(ctx, true)
	if err == nil {
		repo.Close()
	}
	return err
}

// tenantsOf returns the names of the tenants that have a repository in a target.
func (s *Service) tenantsOf(ctx context.Context, target string) (names []string, err error) {
	if target == "" || strings.Contains(target, tenantMark) {
		return nil, nil
	}
	all, err := s.gw.Tenants(ctx)
	for _, t := range all {
		if t.BackupTo == target {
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

// IsPlaceOf reports whether the subject of a problem is a tenant's repository, or a backup in it.
func IsPlaceOf(tenant string, s problem.Subject) bool {
	return s.Type == problem.BackupPlace && strings.Contains(s.Name+" ", "/"+tenantsDir+"/"+tenant+" ")
}
