package daemon

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/daemon/clusterwatch"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/events"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/operate/monitor"
	"github.com/opencurve/curve-nbd/operate/roster"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/backup"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/replicated"
	metastore "github.com/opencurve/curve-nbd/storage/mds/store"
)

// MDSConfig has the settings of an MDS.
type MDSConfig struct {
	Config
	DataDir string
	// Listen is HOST:PORT. Advertise is the address that others use, if that differs.
	Listen, Advertise string
	// Join has the addresses of other MDS. Without any, an empty DataDir begins a new cluster.
	Join []string
	// LeaseTTL is how long a silent gateway keeps its volumes.
	LeaseTTL time.Duration
	// TimeScale stretches the timeouts of the whole cluster.
	TimeScale int
	// Cluster says how many copysets and replicas to make, and when to replace a silent chunkserver.
	Cluster cluster.Options
	// RecycleKeep is how long removed volumes are kept: 0 for the default, or mds.PurgeAtOnce.
	RecycleKeep time.Duration
	// MaxLock is mds.Options.MaxLock.
	MaxLock time.Duration
	// BackupDir, if set, gets a backup of the metadata every BackupEvery, and keeps the last BackupKeep.
	BackupDir   string
	BackupEvery time.Duration
	BackupKeep  int
}

// RunMDS runs an MDS until ctx ends.
func RunMDS(ctx context.Context, c MDSConfig) error { return runServer(ctx, c.Config, c.start) }

func (c MDSConfig) start(ctx context.Context, s *server) error {
	if err := endpoint.CheckMDS(c.Join); err != nil {
		return err
	}
	links, err := s.config.TLS.Links(ctx, pki.MDS, c.Join, s.log)
	if err != nil {
		return err
	}
	if err := cmp.Or(s.guardDisk(c.DataDir), c.checkFoundedOnce()); err != nil {
		return err
	}
	on, err := s.listenOrAwaitAddress(ctx, c.Listen, c.DataDir)
	if err != nil {
		return fmt.Errorf("--listen: %w", err)
	}
	var tokens tokenSpender
	members, clients := replicated.Split(links.ListenAsMDS(on, tokens.spend))
	terms := new(mds.Terms)
	journal := events.NewWriter(func(ctx context.Context) (backend.RecordStore, error) { return terms.Current(ctx) }, pki.HostName(), s.log)
	keeper := new(events.Keeper)
	journal.Through(keeper)
	member, err := c.open(ctx, s, links, members, terms, journal)
	if err != nil {
		return errors.Join(err, clients.Close())
	}
	if err := c.noteFounded(); err != nil {
		s.log.Warn("cannot note that this MDS has metadata", "error", err)
	}
	tokens.terms.Store(terms)
	s.keepRunning("certificates", func(ctx context.Context) { links.Follow(ctx, member.Others) })
	s.keepRunning("clock", func(ctx context.Context) { followMDS(ctx, s.clock, member.Addresses(), links) })
	server := mds.NewServer(member.Cluster(), terms.Current)
	pb.RegisterMembersServer(server, member.Service())
	loads := monitor.NewSampler()
	pb.RegisterRatesServer(server, loads)
	gateways := roster.NewService()
	pb.RegisterRosterServer(server, gateways)
	pb.RegisterDiagnosticsServer(server, diagnosticsService{server: s})
	s.keepRunning("events", journal.Run)
	watcher := &clusterwatch.Watcher{Current: terms.Current, Addresses: member.Addresses, Links: links, Events: journal, Keeper: keeper, Roster: gateways, Rates: loads, Scale: timing.Scale(c.TimeScale)}
	server.Intercept(watcher.Audit)
	server.OnDenied(watcher.Denied)
	s.run("mds", clients, server.Serve, server.Shutdown)
	s.running.push("leadership", closeTimeout, func(ctx context.Context) error {
		// Hand the leadership over, so that clients move on before this MDS exits. A single MDS gets ErrBusy.
		if _, err := member.HandOver(ctx, 0); err != nil && !errors.Is(err, backend.ErrBusy) {
			s.log.Warn("the leadership was not handed over", "error", err)
		}
		return nil
	})
	if err := member.Ready(ctx); err != nil {
		return c.inDataDir(err)
	}
	if err := c.startBackups(s, member); err != nil {
		return err
	}
	s.metrics.MustRegister(watcher)
	s.keepRunning("cluster watch", watcher.Run)
	s.healthProblems = member.Trouble
	s.announce("mds", on.Addr().String())
	return s.startHTTP(c.DataDir)
}

// open starts the raft member in DataDir, registers its stop, and initializes terms.
func (c MDSConfig) open(ctx context.Context, s *server, links *pki.Links, members net.Listener, terms *mds.Terms, journal *events.Writer) (*replicated.Member, error) {
	address, err := c.address(ctx, members.Addr())
	if err == nil {
		err = claimDir(c.DataDir, replicated.FileName, replicated.LogName, replicated.PulledName)
	}
	if err != nil {
		return nil, errors.Join(err, members.Close())
	}
	chunks := remote.NewChunks(termResolver{terms, c.TimeScale}, remote.Options{Client: "mds " + pki.HostName(), Dial: links.Dial(pki.Chunkserver), Logger: s.log})
	opts := mds.Options{LeaseTTL: c.LeaseTTL, TimeScale: c.TimeScale, Cluster: &c.Cluster, Log: s.log, Sign: links.Signer(), Chunks: chunks, Snapshots: chunks, MaxLock: c.MaxLock}
	var member *replicated.Member
	opened := make(chan struct{})
	defer close(opened)
	opts.Replaced = func(why error) {
		<-opened
		member.GiveUp(why)
	}
	opts.Secrets.Keys = s.config.TLS.StoreKeys()
	opts.Secrets.Share = func(ctx context.Context) error {
		<-opened
		return member.ShareKeys(ctx)
	}
	opts.Secrets.Lost = func(p problem.Problem) {
		<-opened
		member.SetLostSecrets(p)
	}
	// A client's write may wait for the open, so the open must not wait for its event.
	opts.TakenOver = func(volume, from, to string) { go journal.Add(takeoverEvent(volume, from, to)) }
	opts.Survey = func(ctx context.Context, id backend.ServerID) (backend.Report, error) {
		status, err := chunks.ServerStatus(ctx, id)
		return status.ToBackend(), err
	}
	terms.Open = func(db metastore.Store) (*mds.MDS, error) {
		m, err := mds.New(db, opts)
		if err == nil {
			m.StartPurger(mds.PurgeOptions{Keep: c.RecycleKeep, Delete: chunks.Delete, Expired: func(v backend.VolumeInfo) { journal.Add(purgeEvent(v)) }})
		}
		return m, err
	}
	member, err = replicated.Open(ctx, c.DataDir, replicated.Options{
		Address: address, Links: members, Dial: links.Dial(pki.MDS), Join: c.Join, Begin: terms.Begin, TimeScale: c.TimeScale,
		Failed: func(err error) { s.report("mds", err) }, Metrics: s.metrics, Logger: s.log, Keys: opts.Secrets.Keys,
	})
	if err != nil {
		return nil, errors.Join(c.inDataDir(err), chunks.Close())
	}
	terms.Await = member.Await
	s.running.pushClose("metadata", func() error { return errors.Join(member.Close(), chunks.Close()) })
	return member, nil
}

func (c MDSConfig) inDataDir(err error) error {
	return fmt.Errorf("data directory %s: %w", c.DataDir, err)
}

// address returns the address at which others find this MDS. A single MDS may listen on all addresses without
// advertising one.
func (c MDSConfig) address(ctx context.Context, on net.Addr) (string, error) {
	if tcp, ok := on.(*net.TCPAddr); ok && tcp.IP.IsUnspecified() && c.Advertise == "" && len(c.Join) == 0 {
		return on.String(), nil
	}
	return port{"listen", c.Listen, "advertise", c.Advertise, on}.address(ctx, func() []string { return c.Join })
}

// claimDir creates a directory, or accepts an existing one that holds only the named files. Otherwise it returns
// backend.ErrInvalid.
func claimDir(dir string, names ...string) error {
	if err := os.MkdirAll(dir, 0o700); errors.Is(err, unix.ENOTDIR) || errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("data directory %s: %w: it is a file: give a directory", dir, backend.ErrInvalid)
	} else if err != nil {
		return fmt.Errorf("data directory %s: %w", dir, err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("data directory %s: %w", dir, err)
	}
	for _, e := range entries {
		if name := e.Name(); name != "lost+found" && !slices.Contains(names, name) {
			return fmt.Errorf("data directory %s: %w: it holds %s, which is not the MDS's; give the MDS a directory of its own", dir, backend.ErrInvalid, name)
		}
	}
	// The name of a new directory is durable before anything in it is.
	if err := disk.OS().SyncDir(filepath.Dir(filepath.Clean(dir))); err != nil {
		return fmt.Errorf("data directory %s: %w", dir, err)
	}
	return nil
}

// tokenSpender uses up tokens in the MDS of this process, while it leads.
type tokenSpender struct{ terms atomic.Pointer[mds.Terms] }

func (s *tokenSpender) spend(ctx context.Context, id string, key [sha256.Size]byte) error {
	terms := s.terms.Load()
	if terms == nil {
		return errors.New("it is still starting")
	}
	m, err := terms.Current(ctx)
	if err != nil {
		return err
	}
	return m.SpendToken(ctx, id, key)
}

// termResolver finds chunkservers in the MDS of this process, while it leads.
type termResolver struct {
	terms *mds.Terms
	scale int
}

// TimeScale is for timing.Of.
func (r termResolver) TimeScale() int { return r.scale }

// Server implements remote.Resolver.
func (r termResolver) Server(ctx context.Context, id backend.ServerID) (backend.ServerInfo, error) {
	m, err := r.terms.Current(ctx)
	if err != nil {
		return backend.ServerInfo{}, err
	}
	servers, err := m.Servers(ctx)
	if err != nil {
		return backend.ServerInfo{}, err
	}
	for _, s := range servers {
		if s.ID == id {
			return s, nil
		}
	}
	return backend.ServerInfo{}, fmt.Errorf("%w: no %v", backend.ErrNotFound, id)
}

// Copyset implements remote.Resolver.
func (r termResolver) Copyset(ctx context.Context, id backend.CopysetID) (backend.Copyset, error) {
	m, err := r.terms.Current(ctx)
	if err != nil {
		return backend.Copyset{}, err
	}
	return m.Copyset(ctx, id)
}

// packageBackups is the directory that the package's unit makes for backups.
const packageBackups = "/var/lib/curve-nbd-backups"

// backupDir returns the directory for backups of the metadata, or "" for none. Only an MDS that was installed from the
// package has a default.
func (c MDSConfig) backupDir() string {
	if c.BackupDir == "" && c.setup() == site.Package && unix.Access(packageBackups, unix.W_OK) == nil {
		return packageBackups
	}
	return c.BackupDir
}

// startBackups makes backups on a schedule, if there is a directory for them.
func (c MDSConfig) startBackups(s *server, member *replicated.Member) error {
	schedule := backup.Schedule{
		Dir: c.backupDir(), Every: c.BackupEvery, Keep: c.BackupKeep,
		Make: func(path string) error {
			of := backup.Description{Cluster: member.Cluster(), Members: member.Addresses(), At: time.Now().UTC()}
			_, err := backup.Write(path, false, of, member.CopyTo)
			return err
		},
		Trouble: member.SetBackupTrouble, Log: s.log,
	}
	switch {
	case schedule.Dir == "":
		return nil
	case schedule.Every < time.Second:
		return plain.UsageErrorf("--backup-every %s: give a second or more", schedule.Every)
	case schedule.Keep < 1:
		return plain.UsageErrorf("--backup-keep %d: give 1 or more", schedule.Keep)
	}
	s.keepRunning("backups", schedule.Run)
	return nil
}
