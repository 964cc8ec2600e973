package member

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/health"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/pki"
)

// formerInstall is what the cluster still knows of a machine that was reinstalled, and has kept its address and its disks.
type formerInstall struct {
	// chunkservers are by their data directory, as far as the cluster knows that. mds is the address of its MDS, or "".
	chunkservers map[string]backend.ServerInfo
	mds          string
	certificates []*x509.Certificate
}

func (f *formerInstall) chunkserverIn(dir string) (had backend.ServerInfo, ok bool) {
	if f != nil {
		had, ok = f.chunkservers[dir]
	}
	return had, ok
}

// findFormerInstall returns nil unless all servers at this machine's address are silent, and one of the disks has the data
// of one of them. The address alone shows nothing: it may be that of a member which is switched off.
func (p *planner) findFormerInstall(ctx context.Context, disks []string) (*formerInstall, error) {
	if p.member || pki.NameToRevoke(p.path(tlsDir)) != "" {
		return nil, nil
	}
	var kept []string
	for _, disk := range disks {
		if dir := filepath.Join(site.Resolve(disk), diskDir); !isEmpty(dir) {
			kept = append(kept, dir)
		}
	}
	if len(kept) == 0 {
		return nil, nil
	}
	stored, err := health.NewRecordsReader(p.cluster.Meta).Read(ctx)
	if err != nil {
		return nil, fmt.Errorf("ask the cluster what this machine was before: %w", err)
	}
	former, found := &formerInstall{chunkservers: map[string]backend.ServerInfo{}}, false
	note := func(id, address string) health.Server {
		s := stored.Servers[id]
		if s.Address != address {
			return health.Server{}
		} else if s.Certificate != nil {
			former.certificates = append(former.certificates, s.Certificate)
		}
		return s
	}
	for _, m := range p.cluster.mds {
		if endpoint.Host(m.Address) != p.profile.Address {
			continue
		} else if m.Alive {
			return nil, nil
		}
		former.mds = m.Address
		note(mdsName(m.ID), m.Address)
	}
	for _, c := range p.cluster.chunkservers {
		if endpoint.Host(c.Address) != p.profile.Address || c.State == backend.ServerRetired {
			continue
		} else if !c.Silent {
			return nil, nil
		}
		dir := note(c.ID.Name(), c.Address).Site.Dir
		former.chunkservers[dir], found = c, found || dir == "" || slices.Contains(kept, dir)
	}
	if !found {
		return nil, nil
	}
	return former, nil
}

// planReinstallation adds the steps that remove the machine's former MDS and revoke its former certificates. They have
// no undo, since the former installation is gone. The machine keeps its former zone, unless another is given.
func (p *planner) planReinstallation(invitation pki.Invitation, zone string) {
	former := p.former
	for _, c := range former.chunkservers {
		p.profile.Zone = cmp.Or(zone, c.Zone, p.profile.Zone)
	}
	if former.mds != "" {
		p.add(func(ctx context.Context) error { return p.cluster.removeMDS(ctx, former.mds) }, nil, "take the MDS that this machine had before out of the cluster")
	}
	if len(former.certificates) == 0 {
		p.afterwards = append(p.afterwards, "revoke the certificates that this machine had before, on the machine of another MDS: `curve-nbd cert list` shows their name")
		return
	}
	others := slices.DeleteFunc(p.cluster.mdsAddresses(), func(address string) bool { return address == former.mds })
	p.add(func(ctx context.Context) error {
		return p.cluster.links.LockOut(ctx, others, former.certificates, &invitation)
	},
		nil, "revoke the certificates that this machine had before")
}
