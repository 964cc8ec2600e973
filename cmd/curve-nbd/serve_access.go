package main

import (
	"context"

	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/nbd/access"
)

// permissions is the gateway's side of the commands about what NBD clients may use.
type permissions struct{ rules *access.Rules }

// startAccess opens the rules for NBD clients. They are there without TLS too: another gateway of the
// cluster may have it.
func (d *frontEnds) startAccess() {
	open := access.New
	if d.opts.gateway.CurveBS != nil {
		open = access.NewVerbatim
	}
	d.access = permissions{open(watchedMeta{d.store.Meta(), d.recordsChanged}, d.log)}
	d.running.push("rules for NBD clients", closeTimeout, func(context.Context) error { return d.access.rules.Close() })
}

func (p permissions) AllowClient(ctx context.Context, req *controlpb.Permission) (*controlpb.PermissionList, error) {
	if err := p.rules.Allow(ctx, access.Rule{Client: req.Client, Volume: req.Volume, ReadOnly: req.ReadOnly}); err != nil {
		return nil, err
	}
	return p.ListPermissions(ctx, nil)
}

func (p permissions) DisallowClient(ctx context.Context, req *controlpb.Permission) (*controlpb.PermissionList, error) {
	if err := p.rules.Disallow(ctx, req.Client, req.Volume); err != nil {
		return nil, err
	}
	return p.ListPermissions(ctx, nil)
}

func (p permissions) ListPermissions(ctx context.Context, _ *controlpb.ListPermissionsRequest) (*controlpb.PermissionList, error) {
	list := &controlpb.PermissionList{}
	for _, r := range p.rules.List(ctx) {
		list.Permissions = append(list.Permissions, &controlpb.Permission{Client: r.Client, Volume: r.Volume, ReadOnly: r.ReadOnly})
	}
	return list, nil
}
