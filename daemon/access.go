package daemon

import (
	"context"
	"log/slog"

	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/nbd/access"
	"github.com/opencurve/curve-nbd/operate/store"
)

// permissions is the gateway's side of the commands about what NBD clients may use.
type permissions struct{ rules *access.Rules }

// openPermissions opens the access rules for NBD clients. It does so even without TLS, because another gateway of the
// cluster may use TLS. The poll for the rules calls changed whenever any record has changed.
func openPermissions(st *store.Store, namesOf access.NamesOf, changed func(), log *slog.Logger) permissions {
	open := access.New
	if st.Curve != nil {
		open = access.NewVerbatim
	}
	return permissions{open(watchedMeta{st.Meta, changed}, namesOf, log)}
}

func (p permissions) AllowClient(ctx context.Context, req *controlpb.Permission) (*controlpb.PermissionList, error) {
	if err := p.rules.Allow(ctx, access.Rule{Client: req.Client, Volume: req.Volume, ReadOnly: req.ReadOnly, Create: req.Create}); err != nil {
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
		list.Permissions = append(list.Permissions, &controlpb.Permission{Client: r.Client, Volume: r.Volume, ReadOnly: r.ReadOnly, Create: r.Create, Removed: r.Removed})
	}
	return list, nil
}
