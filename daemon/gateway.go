package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	nvme "github.com/opencurve/curve-nbd/nvme/target"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/daemon/gatewayname"
	"github.com/opencurve/curve-nbd/daemon/handover"
	"github.com/opencurve/curve-nbd/daemon/vhosttable"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/backup"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/nbd"
	"github.com/opencurve/curve-nbd/nbd/lazyimport"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/events"
	"github.com/opencurve/curve-nbd/operate/health"
	"github.com/opencurve/curve-nbd/operate/host/boot"
	"github.com/opencurve/curve-nbd/operate/host/clock"
	"github.com/opencurve/curve-nbd/operate/monitor"
	"github.com/opencurve/curve-nbd/operate/store"
	"github.com/opencurve/curve-nbd/pki"
)

// maxListeners bounds the addresses of one front end; each may report one failure.
const maxListeners = 64

// GatewayConfig has the settings of a gateway. It needs Control and a Store; other zero values are the defaults.
type GatewayConfig struct {
	Config
	Store store.Config
	// Control is the control socket, as unix:PATH. The gateway keeps further sockets and files beside it.
	Control string
	// Replace takes the block devices and listeners over from the gateway that runs on Control, if one does.
	Replace bool
	// TakeOver opens volumes of a cluster even if another gateway has them open.
	TakeOver bool
	// ControlGroup, if set, is a group whose members may use the control socket too.
	ControlGroup string
	// PageGroup, if set, is a group whose members may see the page from this machine too.
	PageGroup string
	// APIListen, if set, is where the holders of certificates make the calls of the control socket, as HOST:PORT.
	APIListen string
	// MDSCache, if set, is a file in which the gateway keeps the addresses of all MDS.
	MDSCache string

	// NBDListen has addresses as unix:PATH or tcp:HOST:PORT, each with an optional ?group=GROUP. The default is a socket
	// beside Control.
	NBDListen []string
	// NBDTLS is off, on or require. By default, only clients from the network must encrypt.
	NBDTLS string
	// ISCSIListen has addresses as HOST:PORT. Without a PortalGroup, the cluster assigns one.
	ISCSIListen []string
	PortalGroup uint16
	// NVMeListen and NVMePortalGroup are the same for NVMe/TCP.
	NVMeListen      []string
	NVMePortalGroup uint16
	// PortalAdvertise has the addresses at which hosts reach those listeners, as IP or IP:PORT: one for all, or one for each.
	PortalAdvertise []string
	// ForwardListen is where other gateways forward commands, as HOST:PORT, or "off".
	ForwardListen string

	// MaxConnections counts for each address. MaxRequests and MaxBytes bound what all clients have in flight.
	MaxConnections        int
	MaxRequests, MaxBytes int64
	// HandshakeTimeout and StallTimeout drop a client that is silent at its login, or in the middle of a message.
	HandshakeTimeout, StallTimeout time.Duration
	// IODeadline fails a request that a cluster has not served; 0 waits for ever.
	IODeadline time.Duration
	// DrainTimeout is how long requests in flight may take at a stop.
	DrainTimeout time.Duration

	advertised  []netip.AddrPort // parsed from PortalAdvertise, for the listeners that are not open yet
	controlPath string           // the path of Control
	controlGID  int              // the id of ControlGroup, -1 for none
	nbdGIDs     []int            // the group of each TCP address of NBDListen, -1 for none
	leave       func()           // undoes showPresence
}

// RunGateway runs a gateway until ctx ends or another gateway replaces it. To map volumes, the program must have the
// hidden commands claim-device, change-device and release-devices.
func RunGateway(ctx context.Context, c GatewayConfig) (err error) {
	for _, f := range c.frontEnds() {
		if len(f.addresses) > maxListeners {
			return plain.UsageErrorf("--%s-listen names %d addresses, at most %d", f.name, len(f.addresses), maxListeners)
		}
	}
	if err := c.parseAdvertised(); err != nil {
		return err
	}
	if c.controlPath, err = control.SocketPath(c.Control); err != nil {
		return fmt.Errorf("--control: %w", err)
	}
	c.controlGID = c.optionalGroup("--control-group", c.ControlGroup)
	if len(c.NBDListen) == 0 {
		c.NBDListen = []string{endpoint.DefaultNBD(c.controlPath)}
	}
	c.NBDListen, c.nbdGIDs = slices.Clone(c.NBDListen), make([]int, len(c.NBDListen))
	for i, address := range c.NBDListen {
		c.NBDListen[i], c.nbdGIDs[i], err = endpoint.CutGroup(address)
		if err != nil {
			return fmt.Errorf("--nbd-listen: %w", err)
		}
	}
	c.DrainTimeout = cmp.Or(c.DrainTimeout, DefaultDrainTimeout)
	defer func() {
		if c.leave != nil {
			c.leave()
		}
	}()
	return runServer(ctx, c.Config, func(ctx context.Context, s *server) error {
		err := c.start(ctx, s)
		if err == nil || c.Systemd.Manages() && !c.Replace && ctx.Err() == nil {
			boot.NoteStart(c.controlPath, err)
		}
		return err
	})
}

// optionalGroup returns the id of a group, or -1. A missing group is no error, because block devices must not depend on
// a group that was deleted with its user.
func (c *GatewayConfig) optionalGroup(flag, name string) int {
	if name == "" {
		return -1
	}
	gid, err := endpoint.GroupID(name)
	if err != nil {
		c.Log.Warn(flag+" is ignored", "error", err)
	}
	return gid
}

// showPresence lets commands see that a gateway exists even while it is not listening. That fails while the socket's
// directory is missing, so it is called again once the socket exists.
func (c *GatewayConfig) showPresence() {
	if _, err := os.Lstat(c.controlPath); c.leave != nil || err != nil && sameFile(filepath.Dir(c.controlPath), c.Store.DataDir) {
		return // a new data directory must be empty
	}
	c.leave, _ = endpoint.ShowPresence(c.controlPath)
}

// start starts everything from the backend up.
func (c *GatewayConfig) start(ctx context.Context, s *server) error {
	s.alive = func(ctx context.Context) error { return answers(ctx, c.Control) }
	if !c.Store.HasCluster() && !c.Store.Memory {
		if err := s.guardDisk(c.Store.DataDir); err != nil {
			return err
		}
	}
	_, absent := os.Lstat(c.controlPath)
	received, err := c.replace(ctx)
	if err != nil {
		return err
	}
	defer received.CloseClients()
	successor := handover.NewSuccessor()
	s.replaced = successor.Came()
	s.running.push("successor", closeTimeout, successor.Send)

	p := &gatewayParts{config: c, successor: successor, clock: s.clock}
	p.started.Store(new([]started))
	p.events = events.NewWriter(func(context.Context) (backend.RecordStore, error) { return p.store.Meta, nil }, pki.HostName(), s.log)
	config, err := p.named(ctx, s, absent == nil)
	if err != nil {
		return err
	}
	// Opening is not interrupted: it has timeouts of its own.
	st, err := store.Open(context.WithoutCancel(ctx), recordLosses(config, p.events), s.config.TLS, s.log, s.metrics, received.Inventory)
	if err != nil {
		return err
	}
	s.running.pushClose("backend", func() error {
		err := st.Close()
		if st.Local != nil && successor.Asked() {
			successor.State.Inventory = st.Local.Inventory()
		}
		return err
	})
	p.store = st
	p.startClock(s)
	if err := p.openExports(s); err != nil {
		return err
	}
	if st.Cluster != nil && c.MDSCache != "" {
		s.keepRunning("MDS cache", func(ctx context.Context) { c.cacheMDS(ctx, st.Cluster) })
	}
	return p.start(ctx, s, received)
}

// gatewayParts connects the parts of a gateway, and sets the order in which they start and stop.
type gatewayParts struct {
	config    *GatewayConfig
	store     *store.Store
	successor *handover.Successor
	gw        *gateway.Gateway
	nbd       *nbd.Server
	devices   *devices
	vhost     *vhosttable.Table
	targets   *targets
	portals   targetServers
	mesh      atomic.Pointer[multipath.Mesh]
	nvme      atomic.Pointer[nvme.Server]
	// nbdGroups has the group that each listener of NBD admits, by its address. It is complete before they serve.
	nbdGroups map[string]int
	// portalListeners has the []net.Listener of "iscsi" and "nvme".
	portalListeners sync.Map
	access          permissions
	tasks           tasks
	tls             nbdTLS
	monitor         *monitor.Monitor
	backupsRefused  prometheus.Counter
	events          *events.Writer
	clock           *clock.Clock
	// name is nil for a data directory, and with --owner.
	name *gatewayname.Name
	// started has the running front ends. It is replaced as a whole, because troubles may read it during the start.
	started atomic.Pointer[[]started]
}

// openExports starts the exports that all front ends share.
func (p *gatewayParts) openExports(s *server) (err error) {
	c, readers := p.config, backup.NewReaders(p.store.Meta, s.log)
	p.tasks.sources = lazyimport.NewSources(p.store.Meta, p.host(), s.log)
	o := gateway.Options{
		ReadOnly: c.Store.ReadOnly, MaxRequests: c.MaxRequests, MaxBytes: c.MaxBytes, Owner: c.Store.Owner, TakeOver: c.TakeOver,
		Deadline: c.IODeadline, Logger: s.log, Metrics: s.metrics, Version: c.Version, CurveBS: p.store.CurveInfo, Backup: p.tasks.sources.Or(readers.Open),
		Troubles: func() []backend.Trouble {
			return slices.Concat(p.troubles(), readers.Troubles(), p.tasks.sources.Troubles())
		},
	}
	if p.store.Dir != "" {
		// The reader of the status may have another working directory.
		if o.DataDir, err = filepath.Abs(p.store.Dir); err != nil {
			return err
		}
	}
	if c.Store.HasCluster() {
		o.ClusterTLS = string(c.TLS.Mode)
	}
	if p.store.Local != nil {
		o.Disk = p.store.Local
	}
	p.gw = gateway.New(p.store.Meta, p.store.Chunks, o)
	s.running.push("gateway", closeTimeout, p.gw.Close)
	s.healthProblems = func() []string {
		return api.HealthOf(api.StatusOf(control.StatusOf(p.gw.Status()), nil), true, defaultStallAfter).Reasons
	}
	return nil
}

// troubles reports health problems of certificates, CurveBS, schedules, backup places, the clock and the front ends.
func (p *gatewayParts) troubles() []backend.Trouble {
	all := p.tls.troubles(p.store.Links, p.clock.Lenient())
	if p.store.Curve != nil {
		all = append(all, p.store.CurveTroubles()...)
	}
	for _, f := range *p.started.Load() {
		if f.troubles != nil {
			all = append(all, f.troubles()...)
		}
	}
	if mirrors := p.tasks.mirrors.Load(); mirrors != nil {
		all = append(all, mirrors.Troubles()...)
	}
	return slices.Concat(all, p.tasks.troubles(), p.tasks.placeTroubles(), p.clockTroubles())
}

// start starts the parts above the exports. The network front ends come last, so that a wrong address fails the start
// before any client has connected.
func (p *gatewayParts) start(ctx context.Context, s *server, handed handover.State) error {
	c := p.config
	p.nbd = nbd.NewServer(p.gw, nbd.Options{MaxConnections: c.MaxConnections, HandshakeTimeout: c.HandshakeTimeout, StallTimeout: c.StallTimeout, Logger: s.log, Mirrors: p.openMirrors(s).Accept, Admit: p.admitToNBD, Refused: p.recordRefusedClient})
	if err := p.startFrontEnds(ctx, s, handed, true); err != nil {
		return err
	}
	p.targets = openTargets(p.store, p.gw, s.log)
	s.running.pushClose("iSCSI targets", p.targets.registry.Close)
	p.gw.WatchLimits(p.targets.registry.LimitWarnings)
	p.startMonitor(s)
	p.tasks.prepare(p.gw, p.store.Meta, c.Store, p.host(), p.group(), s.clock.Now, scheduleLog{p.events}, s.log)
	p.tasks.runner.OnEnd(p.taskEnded(s))
	p.access = openPermissions(p.store, p.gw.NamesOf, p.tasks.wake, s.log)
	s.running.pushClose("rules for NBD clients", p.access.rules.Close)
	p.gw.WatchLimits(p.access.rules.LimitWarnings)
	if err := p.startControl(s); err != nil {
		return err
	}
	if err := s.startPage(p.monitor, p.store.Links, c.admitToPage()); err != nil {
		return err
	}
	s.noteSite(p.monitor.Site)
	if p.store.Cluster != nil {
		started := time.Now()
		s.keepRunning("announcements", func(ctx context.Context) { p.announceToMDS(ctx, p.store.Cluster, *s.site.Load(), started) })
		if p.name != nil {
			s.keepRunning("watch of the name", func(ctx context.Context) { s.report("gateway", p.name.Watch(ctx, started)) })
		}
	}
	if err := p.startFrontEnds(ctx, s, handed, false); err != nil {
		return err
	}
	s.running.push("clients", c.DrainTimeout, p.dismissClients)
	if err := p.awaitSuccessor(s); err != nil {
		return err
	}
	s.running.push("devices at shutdown", closeTimeout, func(ctx context.Context) error {
		if p.successor.Asked() {
			return nil
		}
		return p.devices.releaseAtShutdown(ctx, c.Control)
	})
	for _, l := range s.listeners {
		p.gw.AddListener(l.Kind + " " + l.Address)
	}
	return nil
}

func (p *gatewayParts) startControl(s *server) error {
	crash := crashEvent(p.config.controlPath)
	on, err := endpoint.ListenControl(p.config.controlPath, p.config.controlGID)
	if err != nil {
		return fmt.Errorf("control socket: %w (--control unix:PATH, for its commands too)", err)
	}
	p.config.showPresence()
	if crash != nil {
		go p.events.Add(*crash) // Clients must not wait for slow metadata.
	}
	// Tasks start only after the control socket is bound, which proves that no other gateway has the same name.
	s.running.push("tasks", closeTimeout, p.tasks.start(p.config.Store.ReadOnly))
	server := control.NewServer(reviewedStatus{usersSnapshots{p.gw, p.tasks.schedules.Load(), p.tasks.volumes}, p.monitor, &p.tls}, p.devices, p.targets, p.access)
	server.AddImports(p.tasks.imports.Start)
	server.AddMirrors(mirrorCalls{service: p.tasks.mirrors.Load()})
	server.AddVhost(p.vhost)
	server.AddLayers(p.gw, p.tasks.volumes)
	server.AddTasks(p.tasks.runner)
	server.AddBackups(p.tasks.backups, p.tasks.schedules.Load(), p.tasks.runner)
	server.AddViews(s.withDiagnostics(p.monitor.View))
	server.AddPaths(p.drainUnits, p.listPortals)
	server.AddWriters(p.targets.admit)
	server.AddMutes(p.monitor.Mute)
	server.AddAudit(p.events.Report)
	server.AddTenants(p.gw, p.tasks.backups, p.tasks.schedules.Load())
	server.Intercept(p.audit)
	s.ready.also = server.SetServing
	s.announce("control", "unix:"+on.Addr().String())
	s.run("control", events.WithUsers(on), server.Serve, server.Shutdown)
	return p.startAPI(s, server)
}

// answers is the gateway's check for systemd's watchdog: the control socket must accept a connection, and list the
// volumes and devices. A volume that is waiting for its cluster does not fail the check, because a restart would not
// help.
func answers(ctx context.Context, address string) error {
	client, err := control.Dial(ctx, address)
	if err != nil {
		return err
	}
	_, err = client.GetStatus(ctx, &controlpb.GetStatusRequest{})
	if err == nil {
		_, err = client.ListDevices(ctx, &controlpb.ListDevicesRequest{})
	}
	return errors.Join(err, client.Close())
}

// defaultStallAfter is how long a request may wait before its volume counts as stalled.
const defaultStallAfter = health.StallAfter
