package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/doctor"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// signs reports whether the machine has the key of the certificate authority, and so issues its own certificates.
func (m Machine) signs() bool { return exists(m.path(tlsDir) + "/ca-key.pem") }

// inspectCluster connects to the cluster of an invitation, and leaves no file behind.
func (p *planner) inspectCluster(ctx context.Context, invitation pki.Invitation) error {
	if err := invitation.Check(p.path(tlsDir)); errors.Is(err, backend.ErrInvalid) && p.member {
		return fmt.Errorf("%w: this machine belongs to another cluster than the token: run `curve-nbd cluster leave` first", backend.ErrExists)
	} else if errors.Is(err, backend.ErrInvalid) {
		return plain.UsageErrorf("%s has certificates that are not of the token's cluster: move it away, and give NBD clients new certificates after joining", p.path(tlsDir))
	}
	dir, err := os.MkdirTemp("", "curve-nbd-join")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	asking, cancel := context.WithTimeout(ctx, answerTimeout/2)
	defer cancel()
	if err := invitation.StoreTemporaryCertificate(asking, dir, p.profile.Certificate); errors.Is(err, backend.ErrUnreachable) {
		if ip := net.ParseIP(endpoint.Host(invitation.MDS[0])); len(invitation.MDS) == 1 && ip.IsGlobalUnicast() && endpoint.IsOwn(ip) && len(p.mds) == 0 {
			return fmt.Errorf("%w\nthe token names %s, which is an address of this machine too, as behind the NAT of Vagrant or VirtualBox: "+
				"on the first machine, run `curve-nbd cluster readdress --address ADDRESS` with an address that this one reaches, and make a new token", err, endpoint.Host(invitation.MDS[0]))
		}
		return fmt.Errorf("%w\ncheck that an MDS runs, that the firewalls let this machine reach its port, and that both machines have the same MTU", err)
	} else if err != nil {
		return err
	}
	return p.connect(ctx, dir, invitation.MDS)
}

func (p *planner) planAuthority() {
	if len(p.mds) > 0 {
		return
	}
	if !p.signs() && exists(p.path(tlsDir)+"/ca-cert.pem") {
		p.find(doctor.Failed, p.path(tlsDir)+" has certificates of another authority", "move it away")
	}
	p.changeCertificates("set up the cluster's certificate authority", func(_ context.Context, dir string) error {
		_, err := pki.Found(dir)
		return err
	})
}

// planCertificates also renews the certificates of a member, which may be locked out.
func (p *planner) planCertificates(invitation pki.Invitation, withMDS bool) {
	roles := []pki.Role{pki.Admin, pki.Chunkserver, pki.Gateway}
	switch {
	case p.signs() && len(p.mds) > 0:
		return
	case p.signs():
		roles = nil
	case p.profile.GatewayOnly:
		roles = []pki.Role{pki.Gateway, pki.Viewer}
	case withMDS:
		roles = []pki.Role{pki.MDS}
	}
	p.changeCertificates("get certificates as "+p.profile.Certificate, func(ctx context.Context, dir string) error {
		ctx, cancel := context.WithTimeout(ctx, answerTimeout)
		defer cancel()
		for _, role := range roles {
			o := pki.Config{}.Options(role, slog.New(slog.DiscardHandler))
			o.Name = p.profile.Certificate
			if err := invitation.Redeem(ctx, dir, o); err != nil {
				return err
			}
		}
		return nil
	})
	if !p.member && len(roles) > 0 {
		last := &p.steps[len(p.steps)-1]
		erase := last.undo
		last.undo = func(ctx context.Context) error {
			if p.releaseMDS != nil { // the cluster refuses this machine afterwards
				p.releaseMDS()
			}
			p.resign(ctx, invitation.MDS, true)
			return erase(ctx)
		}
	}
}

// resign has the cluster revoke this machine's certificates. If it cannot, the machine still leaves, and the operator is
// told what to type.
func (p *planner) resign(ctx context.Context, mds []string, erasesKey bool) {
	name := pki.NameToRevoke(p.path(tlsDir))
	if name == "" {
		return
	}
	if err := pki.Resign(ctx, p.path(tlsDir), mds, erasesKey); err != nil {
		p.sayf("warning: %v\nunless the cluster is gone, revoke them on the machine of an MDS: sudo curve-nbd cert revoke %s", err, name)
	}
}

// changeCertificates adds a step that gives the directory to the servers' user. Its undo removes the new files.
func (p *planner) changeCertificates(what string, change func(ctx context.Context, dir string) error) {
	dir := p.path(tlsDir)
	var owner unix.Stat_t
	if uid, _, _ := p.Services.Owner(); unix.Stat(dir, &owner) == nil && owner.Uid != 0 && int(owner.Uid) != uid {
		p.find(doctor.Failed, dir+" belongs to another user, whose servers would lose it", "run these servers as "+serverUser+", and give it to that user")
	}
	before, missing := os.ReadDir(dir)
	p.add(func(ctx context.Context) error {
		if err := p.makeServerDir(dir); err != nil {
			return err
		}
		return change(ctx, dir)
	}, func(context.Context) error {
		if errors.Is(missing, fs.ErrNotExist) {
			return os.RemoveAll(dir)
		}
		if missing != nil {
			return missing
		}
		return removeAllBut(dir, before)
	}, "%s in %s", what, dir)
}

// makeServerDir makes a directory if it is missing, and gives it and its contents to the servers' user.
func (m Machine) makeServerDir(dir string) error {
	uid, gid, err := m.Services.Owner()
	if err == nil {
		err = disk.MakePrivateDir(dir)
	}
	if err != nil {
		return err
	}
	root, err := os.OpenRoot(dir) // no link in it leads outside
	if err != nil {
		return err
	}
	defer root.Close()
	return fs.WalkDir(root.FS(), ".", func(path string, _ fs.DirEntry, err error) error {
		if err = cmp.Or(err, root.Lchown(path, uid, gid)); errors.Is(err, fs.ErrNotExist) { // a running server has renamed it
			return nil
		}
		return err
	})
}

// removeAllBut removes the entries of a directory except the kept ones.
func removeAllBut(dir string, kept []fs.DirEntry) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, e := range entries {
		if !slices.ContainsFunc(kept, func(k fs.DirEntry) bool { return k.Name() == e.Name() }) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
		}
	}
	return err
}

// Invite returns a token for `cluster join`, on a member that runs an MDS.
func (m Machine) Invite(ctx context.Context, life time.Duration) (token string, err error) {
	plan, err := m.plan(func(p *planner) error {
		if err := p.connectAsMember(ctx); err != nil {
			return err
		}
		token, err = pki.NewInvitation(p.path(tlsDir), p.cluster.mdsAddresses(), life)
		return err
	})
	if err == nil {
		plan.Close()
	}
	return token, err
}
