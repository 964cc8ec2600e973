package control

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// maxRules bounds the rules for the NBD clients of one tenant, since all gateways keep them in memory.
const maxRules = 2000

// AllowClient refuses a tenant that has maxRules.
func (s *service) AllowClient(ctx context.Context, req *controlpb.Permission) (*controlpb.PermissionList, error) {
	if tenant := backend.CallingTenant(ctx); tenant != "" {
		list, err := s.ListPermissions(ctx, &controlpb.ListPermissionsRequest{})
		if err != nil {
			return nil, err
		}
		hideOthers(tenant, list)
		if len(list.Permissions) >= maxRules {
			return nil, backend.OverQuota("a tenant has at most %d rules for clients: remove some with `volume disallow`, or allow a whole directory", maxRules)
		}
	}
	return s.Permissions.AllowClient(ctx, req)
}

// checkHandover returns ErrBusy if a new name would give a tenant a volume that the client of somebody else may use.
// A recycled volume may be given by its id.
func (s *service) checkHandover(ctx context.Context, idOrName, newName string) error {
	tenant, name := backend.TopDirectory(newName), strings.TrimPrefix(idOrName, "/")
	if s.tenants == nil || backend.CheckTenantName(tenant) != nil || backend.TopDirectory(name) == tenant {
		return nil
	}
	if _, err := s.tenants.Tenant(ctx, tenant); errors.Is(err, backend.ErrNotFound) {
		return nil
	} else if err != nil {
		return err
	}
	bin, err := s.gw.Recycled(ctx)
	if err != nil {
		return err
	}
	names := map[string]bool{name: true}
	for _, v := range bin {
		if strconv.FormatUint(uint64(v.ID), 10) == idOrName {
			names[v.Name] = backend.TopDirectory(v.Name) != tenant
		}
	}
	return s.checkNoOtherClient(ctx, tenant, func(volume string) bool { return names[volume] })
}

// checkNoOtherClient returns ErrBusy if somebody else's client has a rule for one of the names that a tenant is about to
// get. The tenant could not remove that rule.
func (s *service) checkNoOtherClient(ctx context.Context, tenant string, gets func(name string) bool) error {
	list, err := s.ListPermissions(ctx, &controlpb.ListPermissionsRequest{})
	for _, rule := range list.GetPermissions() {
		if gets(rule.GetVolume()) && backend.TenantOfCertificate(rule.GetClient()) != tenant {
			return fmt.Errorf("%w: the client %s could still use it, and is not one of the tenant %s: first `volume disallow %[4]s --client %[2]s`",
				backend.ErrBusy, rule.GetClient(), tenant, rule.GetVolume())
		}
	}
	return err
}
