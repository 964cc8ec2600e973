package gateway

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
)

// newTenant limits the numbers, so that no tenant can fill the metadata unless an admin allows it.
var newTenant = backend.Tenant{Format: backend.TenantFormat, Quota: backend.Amounts{Volumes: 1000, Snapshots: 10_000}}

// Tenant returns ErrNotFound if there is no such tenant, or if it was removed.
func (g *Gateway) Tenant(ctx context.Context, name string) (t backend.Tenant, err error) {
	if err := backend.CheckTenantName(name); err != nil {
		return t, err
	}
	r, err := g.meta.Record(ctx, backend.TenantRecords+name)
	if err == nil {
		t, err = backend.DecodeTenant(r)
	}
	if errors.Is(err, backend.ErrNotFound) || t.Removed || err == nil && g.CurveBS() != nil {
		return backend.Tenant{}, fmt.Errorf("%w: no tenant %s: an admin makes one with `tenant set`", backend.ErrNotFound, name)
	}
	return t, err
}

// Tenants lists the tenants by name.
func (g *Gateway) Tenants(ctx context.Context) (all []backend.Tenant, err error) {
	if g.CurveBS() != nil {
		return nil, nil
	}
	stored, err := g.meta.Records(ctx, backend.TenantRecords)
	for _, r := range stored {
		t, err := backend.DecodeTenant(r)
		if err != nil {
			return nil, err
		}
		if !t.Removed {
			all = append(all, t)
		}
	}
	return all, err
}

// ChangeTenant creates or changes a tenant, which may be a removed one. change may be called more than once.
func (g *Gateway) ChangeTenant(ctx context.Context, name string, change func(*backend.Tenant) error) error {
	if err := errors.Join(g.checkNotReadOnly(), backend.CheckTenantName(name)); err != nil {
		return err
	}
	if g.CurveBS() != nil || g.traits.StoreKeys == nil {
		return fmt.Errorf("%w: tenants need a data directory or a curve-nbd cluster; CurveBS has its own users", backend.ErrNotSupported)
	}
	_, err := records.Edit(ctx, g.meta, backend.TenantRecords+name, backend.ErrBusy, func(old backend.Record) (_ []byte, err error) {
		t := newTenant
		if old.Version != 0 {
			t, err = backend.DecodeTenant(old)
		} else if _, err = g.traits.StoreKeys.KeyStatus(ctx); errors.Is(err, backend.ErrNotSupported) { // Keys and tenants came with the same release.
			err = fmt.Errorf("%w: an MDS of 0.5.0 would ignore quotas: upgrade every MDS first", backend.ErrNotSupported)
		}
		if err == nil {
			err = change(&t)
		}
		if err != nil {
			return nil, err
		}
		return json.Marshal(t)
	})
	return err
}
