package member

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"unicode"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/doctor"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/pki"
)

// maxName bounds a zone and the name of a machine, in bytes.
const maxName = 63

// Request says how a machine takes part in a cluster. All fields are optional.
type Request struct {
	Disks []string
	// Pool is that of the new ones among the disks.
	Pool string
	// Replicas is the replica count of that pool in a new cluster, or 0 for three.
	Replicas int
	// Address has passed CheckAddress.
	Address string
	// Zone and Machine are the failure domains of its chunkservers.
	Zone, Machine string
	// Group may use the gateway beside root.
	Group string
	// NoMDS keeps a machine that joins from running an MDS.
	NoMDS bool
	// GatewayOnly has a machine join with no other server, and without the certificate of an admin.
	GatewayOnly bool
	// NoMetrics keeps the servers of a new member from serving metrics on the network.
	NoMetrics bool
	// DryRun says that the plan will not be run, so it reserves nothing in the cluster.
	DryRun bool
	// founds says that the machine is the first of its cluster.
	founds bool
}

// Init plans a new cluster with this machine as its first.
func (m Machine) Init(ctx context.Context, r Request) (*Plan, error) {
	return m.plan(func(p *planner) error {
		if known := p.gateway.get("mds"); len(p.mds) == 0 && known != "" || len(p.mds) > 0 && len(p.mds[0].Join) > 0 {
			return fmt.Errorf("%w: this machine has joined the cluster at %s: run `curve-nbd cluster leave` first, or remove mds from %s if you put it there",
				backend.ErrExists, known, p.gateway.path)
		}
		if err := p.planProfile(r, nil); err != nil {
			return err
		}
		p.planAuthority()
		r.founds = true
		return p.planServers(ctx, r, true)
	})
}

// Join plans to add this machine to a cluster.
func (m Machine) Join(ctx context.Context, invitation pki.Invitation, r Request) (*Plan, error) {
	return m.plan(func(p *planner) error {
		r.GatewayOnly = r.GatewayOnly || invitation.GatewayOnly() || p.profile.GatewayOnly
		if r.GatewayOnly && p.member && !p.profile.GatewayOnly {
			return plain.UsageErrorf("this machine has joined with all rights: to make it a gateway alone, run `curve-nbd cluster leave` first")
		} else if r.GatewayOnly && len(r.Disks) > 0 {
			return errGatewayOnly
		}
		if err := p.planProfile(r, invitation.MDS); err != nil {
			return err
		}
		if err := p.inspectCluster(ctx, invitation); err != nil {
			return err
		}
		var err error
		if p.former, err = p.findFormerInstall(ctx, r.Disks); err != nil {
			return err
		} else if p.former != nil {
			p.planReinstallation(invitation, r.Zone)
		}
		withMDS, err := p.getsMDS(ctx, r)
		if err != nil {
			return err
		}
		p.planCertificates(invitation, withMDS)
		return p.planServers(ctx, r, withMDS)
	})
}

var errGatewayOnly = plain.UsageErrorf("a machine that joins as a gateway alone has no disks: for a chunkserver, it must join with a token of `curve-nbd cluster token`, without --gateway-only")

// AddDisks plans a chunkserver for each disk, also for a new disk at the mount point of an old one.
func (m Machine) AddDisks(ctx context.Context, disks []string, pool string) (*Plan, error) {
	return m.plan(func(p *planner) error {
		if p.profile.GatewayOnly {
			return errGatewayOnly
		}
		if err := p.connectAsMember(ctx); err != nil {
			return err
		}
		free := p.freePorts()
		defer free.release()
		err := p.planDisks(ctx, Request{Disks: disks, Pool: pool}, p.cluster.mdsAddresses(), free)
		p.checkNetwork(ctx, free.chosen)
		return err
	})
}

// planServers puts the chunkservers last: once one of them has replicas, it cannot be undone.
func (p *planner) planServers(ctx context.Context, r Request, withMDS bool) (err error) {
	free := p.freePorts()
	defer free.release()
	var mds []string
	if p.cluster != nil {
		mds = p.cluster.mdsAddresses()
	}
	if withMDS {
		if mds, err = p.planMDS(ctx, mds, free); err != nil {
			return err
		}
	}
	if err := cmp.Or(p.planGateway(ctx, mds, r.Group), p.planDisks(ctx, r, mds, free)); err != nil {
		return err
	}
	if p.cluster != nil {
		p.checkNetwork(ctx, free.chosen)
	}
	p.findings = append(p.findings, doctor.NBDModule(ctx))
	return nil
}

// planProfile settles the address and the failure domains. A member keeps the ones that it has.
func (p *planner) planProfile(r Request, mds []string) (err error) {
	for _, f := range [][3]string{{"address", r.Address, p.profile.Address}, {"zone", r.Zone, p.profile.Zone}, {"machine", r.Machine, p.profile.Machine}} {
		switch flag, given, has := f[0], f[1], f[2]; {
		case p.member && given != "" && given != has && flag == "address":
			return plain.UsageErrorf("--address %q: this machine was set up with %q: leave the flag out, or change it with `curve-nbd cluster readdress`", given, has)
		case p.member && given != "" && given != has:
			return plain.UsageErrorf("--%s %q: this machine was set up with %q: leave the flag out, or edit the files in %s and restart the servers", flag, given, has, p.path(serversDir))
		case flag != "address" && (len(given) > maxName || strings.ContainsFunc(given, func(c rune) bool { return !unicode.IsPrint(c) })):
			return plain.UsageErrorf("--%s %.80q: use at most %d printable characters", flag, given, maxName)
		}
	}
	if p.member {
		return nil
	}
	// Machines that were cloned from one image have the same host name.
	name := fmt.Sprintf("%.23s-%08x", pki.Config{}.Options(pki.Admin, nil).Name, rand.Uint32())
	// The default zone is written down, so that renaming the host moves no replica.
	p.profile = profile{Address: r.Address, Zone: cmp.Or(r.Zone, pki.HostName()), Machine: r.Machine, Certificate: name, Metrics: !r.NoMetrics, GatewayOnly: r.GatewayOnly}
	if r.Address == "" {
		p.profile.Address, err = chooseAddress(ownAddresses(), endpoint.SourceFor(mds))
	}
	if !r.GatewayOnly { // nobody connects to it
		p.checkLasting(p.profile.Address)
	}
	dir, file := p.path(serversDir), p.path(profileFile)
	p.add(func(context.Context) error {
		return cmp.Or(os.MkdirAll(dir, 0o755), os.Chmod(dir, 0o755), writeYAML(file, "New servers of this machine get these settings.", p.profile))
	}, func(context.Context) error {
		return cmp.Or(os.RemoveAll(file), os.Remove(dir))
	}, "use the address %s, and write %s", p.profile.Address, file)
	return err
}

// getsMDS decides whether a machine that joins runs an MDS.
func (p *planner) getsMDS(ctx context.Context, r Request) (bool, error) {
	c, host := p.cluster, p.profile.Address
	i := slices.IndexFunc(c.mds, func(m backend.MDSInfo) bool { return endpoint.Host(m.Address) == host })
	switch {
	case len(p.mds) > 0:
		return true, nil
	case r.GatewayOnly:
		return false, nil
	case p.former != nil && p.former.mds != "":
		return !r.NoMDS, nil
	case i >= 0 && !c.mds[i].Alive:
		return false, fmt.Errorf("%w: the cluster still counts on mds%[2]d at this machine's address: "+
			"if this machine was reinstalled, give its old disks with --disk; if they are lost too, run `curve-nbd cluster remove-machine %s` on another machine first",
			backend.ErrExists, c.mds[i].ID, host)
	case i >= 0 || r.NoMDS || len(c.mds) >= wantedMDS:
		return false, nil
	case r.DryRun:
		return true, nil
	}
	p.releaseMDS = sync.OnceFunc(func() { _, _ = c.reserveMDS(context.WithoutCancel(ctx), host, false) }) // or it expires
	p.closers = append(p.closers, p.releaseMDS)
	return c.reserveMDS(ctx, host, true)
}

func (p *planner) freePorts() *ports {
	free := &ports{host: p.profile.Address}
	for _, s := range slices.Concat(p.mds, p.chunkservers) {
		free.taken = append(free.taken, s.Listen, s.PeerListen, s.HTTPListen)
	}
	if p.cluster != nil {
		for _, s := range p.cluster.chunkservers {
			free.taken = append(free.taken, s.Address, s.PeerAddress)
		}
	}
	return free
}

// checkNetwork tries the running servers, and has them try the new addresses of this machine.
func (p *planner) checkNetwork(ctx context.Context, own []string) {
	running := p.cluster.running()
	for _, s := range running {
		for _, address := range s.Addresses {
			if endpoint.MeansLoopback(endpoint.Host(address)) && !endpoint.MeansLoopback(p.profile.Address) {
				p.find(doctor.Failed, s.ID+" has the loopback address "+address, "restart it with an address on the network before other machines join")
				return
			}
		}
	}
	for _, f := range doctor.Network(ctx, p.cluster.links, running, own) {
		if !p.profile.GatewayOnly || f.Check != "probe" || f.Level != doctor.Warning { // only an admin may probe
			p.findings = append(p.findings, f)
		}
	}
}
