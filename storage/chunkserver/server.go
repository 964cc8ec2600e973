package chunkserver

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/disk/aio"
	"github.com/opencurve/curve-nbd/storage/mds/keeper"
	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

// Server is one chunkserver. It wires the parts together, and starts and stops them.
type Server struct {
	*core
	pace      *pace
	metadata  *metadataSeen
	version   *clusterVersion
	scales    *scaleKeeper
	claims    *claimGuard
	space     *spaceGuard
	watch     *watchdog
	snaps     *snapshotter
	scrubs    *scrubber
	steering  *steering
	manager   *replicaManager
	registrar *registrar
	executor  *executor
	reporter  *reporter

	lock                   *os.File
	listener, peerListener net.Listener
	io                     *ioService
	grpc                   *grpc.Server
	health                 *health.Server
	serving                sync.WaitGroup
	metrics                *metrics
	started                bool
}

// newServer makes the parts, each from those above it. It opens nothing.
func newServer(fsys disk.FS, o Options) *Server {
	c := &core{opts: o, times: timing.Scale(1).Copyset(), log: o.Logger, fs: fsys, replicas: newReplicaSet(), leaders: newLeaders(), report: make(chan struct{}, 1)}
	c.life, c.stop = context.WithCancel(context.Background())
	c.hosts.init()
	c.trouble = backend.Troubles{Log: c.log, Changed: c.reportSoon}
	c.peers = newPeers(c.book.address, c.book.uuid, o.Net.Dial)

	s := &Server{core: c, pace: new(pace), version: &clusterVersion{core: c}, space: &spaceGuard{core: c}, watch: &watchdog{core: c}}
	s.pace.init()
	s.scales = &scaleKeeper{core: c}
	s.claims = &claimGuard{core: c}
	s.metadata = &metadataSeen{core: c, changed: make(chan struct{}, 1)}
	s.snaps = &snapshotter{core: c, space: s.space}
	s.scrubs = &scrubber{core: c, space: s.space, version: s.version}
	s.steering = &steering{core: c, space: s.space, watch: s.watch, wake: make(chan struct{}, 1)}
	s.manager = &replicaManager{core: c, pace: s.pace, space: s.space, snaps: s.snaps, scrubs: s.scrubs, steering: s.steering, version: s.version, claims: s.claims}
	s.registrar = &registrar{core: c, manager: s.manager, metadata: s.metadata}
	s.executor = &executor{core: c, manager: s.manager, pace: s.pace, slots: make(chan struct{}, tasksAtOnce)}
	s.reporter = &reporter{
		core: c, registrar: s.registrar, manager: s.manager, executor: s.executor, leftovers: &leftovers{core: c, space: s.space},
		metadata: s.metadata, space: s.space, watch: s.watch, version: s.version, claims: s.claims, incarnation: rand.Uint64(), process: rand.Uint64(),
	}
	return s
}

// Open opens the listeners and the data directory dir, which it makes if it is missing or empty.
// Start makes the server serve; Close ends it.
//
// The error is backend.ErrBusy if another process has the directory, backend.ErrInvalid if the
// directory does not belong to a chunkserver or parts of it are missing, and
// backend.ErrNotSupported if a newer program wrote it.
func Open(fsys disk.FS, dir string, o Options) (_ *Server, err error) {
	if o, err = o.withDefaults(); err != nil {
		return nil, err
	}
	s := newServer(fsys, o)
	defer func() {
		if err != nil {
			s.closeParts()
		}
	}()
	if !o.NoLock {
		if s.lock, err = lockDir(dir); err != nil {
			return nil, err
		}
	}
	if s.dir, err = openDataDir(fsys, dir, o.Cluster); err != nil {
		return nil, err
	}
	if seed := s.dir.identity.Key; seed != nil && o.Prove != nil {
		o.Prove(ed25519.NewKeyFromSeed(seed))
	}
	if err := errors.Join(s.book.load(s.dir, s.log), s.metadata.load(), s.scales.load(), s.claims.load()); err != nil {
		return nil, err
	}
	if err := s.openListeners(); err != nil {
		return nil, err
	}
	if err := s.openDisk(); err != nil {
		return nil, err
	}
	return s, nil
}

func (s *Server) openListeners() (err error) {
	if s.listener, err = listen(s.opts.Listener, s.opts.Listen); err != nil {
		return err
	}
	if s.peerListener, err = listen(s.opts.PeerListener, s.opts.PeerListen); err != nil {
		return err
	}
	if s.address, err = advertised(s.opts.Advertise, s.listener); err != nil {
		return err
	}
	s.peerAddress, err = advertised(s.opts.AdvertisePeer, s.peerListener)
	return err
}

func (s *Server) openDisk() (err error) {
	chunks := s.opts.Chunks
	chunks.Logger = s.log
	chunks.WriteBehind, chunks.Replicated = true, true
	if s.opts.Log.NoAIO {
		aio.RefuseBatches()
	}
	if s.store, err = chunkstore.Open(s.fs, s.dir.chunksDir(), chunks); err != nil {
		return err
	}
	log := s.opts.Log
	log.Logger = s.log
	log.Failed, log.Places = s.logFailed, s.store.Places()
	if log.Expected, err = s.replicasHere(); err != nil {
		return err
	}
	if s.raftLog, err = raftlog.Open(s.fs, s.dir.logDir(), log); err != nil {
		return err
	}
	s.logBytes = s.raftLog.Bytes
	if s.dir.identity.Format >= placesFormat {
		s.version.placing.Store(true)
		s.raftLog.UsePlaces()
	}
	return s.store.StartPlaces()
}

// ID returns the chunkserver's id. It is 0 until the first Start has got one from the MDS.
func (s *Server) ID() backend.ServerID { return s.id() }

// uuid returns the uuid of the data directory.
func (s *Server) uuid() string { return s.dir.identity.UUID }

// Address returns the address of the chunk service.
func (s *Server) Address() string { return s.address }

// PeerAddress returns the address of the raft links.
func (s *Server) PeerAddress() string { return s.peerAddress }

// Trouble describes what is wrong with the server and its replicas, "" for nothing.
func (s *Server) Trouble() string {
	problems, _ := s.reporter.problems()
	return describe(problems)
}

// Start serves, and returns when the server is ready. A new chunkserver waits for its id from the MDS, until ctx is
// done, and one whose directory was copied or restored waits for the MDS's consent. Others wait a second at most. Do
// not call Close before Start has returned.
func (s *Server) Start(ctx context.Context) error {
	s.mu.Lock()
	if s.started || s.closed {
		s.mu.Unlock()
		return fmt.Errorf("%w: the chunkserver was started or closed before", backend.ErrInvalid)
	}
	s.started = true
	s.mu.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.life, cancel)()

	if err := s.registrar.checkPool(); err != nil {
		return err
	}
	registered, err := s.registrar.recordStart(ctx)
	if err != nil {
		return err
	}
	s.log = s.log.With("server", uint32(s.ID()))
	s.scales.adopt()
	s.registrar.registered = registered
	if registered {
		if err := s.reporter.compareLogs(ctx); err != nil {
			return err
		}
	}
	pasts, err := s.manager.compareHistories(ctx)
	if err != nil {
		return err
	}
	if err := s.startNet(); err != nil {
		return err
	}
	if err := s.manager.openReplicas(pasts); err != nil {
		return err
	}
	s.startService()
	s.startMetrics()
	for _, task := range []func(){
		s.reporter.run, func() { s.manager.recheckAhead(pasts) }, s.steering.run, s.steering.runRescue, s.watch.runComparison, s.watch.runProbe,
		s.space.runSpaceGuard, s.space.runUsage, s.space.runMajorityGuard, func() { s.pace.run(s.life) }, s.snaps.run, s.scrubs.run, s.metadata.run, s.scales.run, s.claims.run,
	} {
		s.background.Go(task)
	}
	s.health.SetServingStatus("", grpc_health_v1.HealthCheckResponse_SERVING)
	s.log.Info("chunkserver serves", "address", s.address, "peers", s.peerAddress, "uuid", s.uuid(), "copysets", len(s.hosts.ids()))
	return nil
}

func (s *Server) startNet() error {
	o := s.opts.Net
	o.Self, o.Listener, o.Logger, o.Twin = s.ID(), s.peerListener, s.log, s.registrar.refusedByPeer
	o.UUID, o.TimeScale = s.book.uuid, int(s.scale)
	if o.Ping == 0 {
		o.Rest = s.times.Rest
	}
	n, err := raftnet.Start(o)
	if err != nil {
		return err
	}
	s.net = n
	s.net.SetAddresses(s.book.peerAddresses())
	return nil
}

func (s *Server) startService() {
	s.io = &ioService{
		self: s.ID(), incarnation: s.reporter.incarnation, cluster: s.dir.identity.Cluster,
		maxStreams: maxServerStreams, replicas: s.replicas, leaders: s.leaders, clients: &s.pace.clients,
		admission: &admission{maxOps: maxServerOps, maxBytes: maxServerBytes}, verify: s.opts.Verify, log: s.log,
	}
	s.grpc, s.health = newGRPC(s.io, &control{
		replicas: s.replicas, status: s.reporter.statusMessage, mayClaim: s.steering.mayClaim,
		pace: s.pace.wait, scrub: s.scrubs.verify, verify: s.opts.Verify, isDamaged: s.hosts.isDamaged, version: s.version, claims: s.claims,
	})
	if s.opts.Diagnostics != nil {
		pb.RegisterDiagnosticsServer(s.grpc, s.opts.Diagnostics)
	}
	s.startKeeper()
	s.health.SetServingStatus("", grpc_health_v1.HealthCheckResponse_NOT_SERVING)
	s.serving.Go(func() {
		if err := s.io.serve(s.listener, s.opts.Local, s.grpc); err != nil && s.life.Err() == nil {
			s.fail(fmt.Errorf("chunk service: %w", err))
		}
	})
}

// startKeeper starts to keep a copy of the cluster's metadata in the data directory, and to serve it.
func (s *Server) startKeeper() {
	if s.opts.Metadata == nil {
		return
	}
	k := keeper.New(keeper.Options{
		Dir: s.dir.path, Server: s.ID(), MDS: s.opts.Metadata, Chunkservers: s.book.addresses, Log: s.log,
		Follows: func() string { return s.metadata.newest().History },
	})
	pb.RegisterMetadataCopiesServer(s.grpc, k.Service())
	s.background.Go(func() { k.Run(s.life) })
}

// Close stops serving at once, without transferring leaderships. A second Close does nothing.
func (s *Server) Close() error {
	s.mu.Lock()
	again := s.closed
	s.closed = true
	s.mu.Unlock()
	if again {
		return nil
	}
	s.stop()
	if s.grpc != nil {
		s.health.Shutdown()
		s.grpc.Stop() // breaks the clients' streams, so that they go to other servers at once
		s.serving.Wait()
		s.io.running.Wait()
	}
	s.raftLog.Leave()
	s.background.Wait()
	err := s.manager.closeReplicas()
	if s.io != nil {
		s.io.requests.Wait()
	}
	if s.net != nil {
		err = errors.Join(err, s.net.Close())
		s.peerListener = nil
	}
	s.stopMetrics()
	return errors.Join(err, s.closeParts())
}

// closeParts closes everything that Open has opened.
func (s *Server) closeParts() error {
	s.stop()
	s.peers.close()
	var err error
	if s.raftLog != nil {
		err = errors.Join(err, s.raftLog.Close())
	}
	if s.store != nil {
		err = errors.Join(err, s.store.Close())
	}
	for _, lis := range []net.Listener{s.listener, s.peerListener} {
		if lis != nil {
			lis.Close() // those that served are closed already
		}
	}
	if err == nil {
		err = s.registrar.recordCleanStop()
	}
	return errors.Join(err, unlockDir(s.lock))
}
