package chunkserver

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/chunkstore"
	"github.com/opencurve/curve-nbd/backend/copyset/raftlog"
	"github.com/opencurve/curve-nbd/backend/copyset/raftnet"
	"github.com/opencurve/curve-nbd/backend/disk"
)

// Server is one chunkserver.
type Server struct {
	opts Options
	log  *slog.Logger
	fs   disk.FS
	lock *os.File
	dir  *dataDir

	listener, peerListener net.Listener
	address, peerAddress   string

	store   *chunkstore.Store
	raftLog *raftlog.Log
	// logBytes is raftLog.Bytes.
	logBytes func() int64
	net      *raftnet.Net // from Start on
	peers    *peers
	book     book

	io      *ioService
	grpc    *grpc.Server
	health  *health.Server
	serving sync.WaitGroup

	replicas *replicaSet
	hosts    hosting
	leaders  *leaders
	trouble  backend.Troubles
	pace     pace
	watch    watchdog
	steering steering
	metadata metadataSeen
	// mdsAway is since when no MDS takes reports, in Unix nanoseconds, 0 if one does.
	mdsAway   atomic.Int64
	space     spaceGuard
	loads     loads
	snaps     snapshotter
	scrubbed  scrubCounts
	leftovers leftovers
	metrics   *metrics

	// twinSince is when the MDS first said that another server is alive under this identity. Only the
	// goroutine that reports uses it.
	twinSince time.Time
	// refused: a peer has said so, and the MDS was not asked since.
	refused atomic.Bool
	// process and reports are the numbers in the reports to the MDS.
	process uint64
	reports atomic.Uint64
	// report has a token when the next report to the MDS should start now.
	report   chan struct{}
	draining atomic.Bool
	fatal    sync.Once

	// life ends with Close. background are the Server's goroutines.
	life       context.Context
	stop       context.CancelFunc
	background sync.WaitGroup

	// mu guards started and closed.
	mu              sync.Mutex
	started, closed bool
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
	s := &Server{
		opts: o, log: o.Logger, fs: fsys,
		replicas: newReplicaSet(), leaders: newLeaders(), process: rand.Uint64(), report: make(chan struct{}, 1),
	}
	s.life, s.stop = context.WithCancel(context.Background())
	s.hosts.init()
	s.metadata.init()
	s.steering.init()
	s.pace.init()
	s.trouble = backend.Troubles{Log: s.log, Changed: s.reportSoon}
	s.peers = newPeers(s.book.address, s.book.uuid, s.opts.Net.Dial)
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
	if err := errors.Join(s.book.load(s.dir, s.log), s.metadata.load(s.dir, s.log)); err != nil {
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
	if s.store, err = chunkstore.Open(s.fs, s.dir.chunksDir(), chunks); err != nil {
		return err
	}
	log := s.opts.Log
	log.Logger = s.log
	log.Failed = s.logFailed
	if s.raftLog, err = raftlog.Open(s.fs, s.dir.logDir(), log); err != nil {
		return err
	}
	s.logBytes = s.raftLog.Bytes
	return nil
}

// ID returns the chunkserver's id. It is 0 until the first Start has got one from the MDS.
func (s *Server) ID() backend.ServerID { return s.dir.identity.Server }

// UUID returns the UUID of the data directory.
func (s *Server) UUID() string { return s.dir.identity.UUID }

// Address returns the address of the chunk service.
func (s *Server) Address() string { return s.address }

// PeerAddress returns the address of the raft links.
func (s *Server) PeerAddress() string { return s.peerAddress }

// Start serves, and returns when the server is ready. A new chunkserver waits for its id from the
// MDS, until ctx is done, and one whose directory was copied or restored for its consent; others wait
// a second at most. Do not call Close before Start has returned.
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

	registered, err := s.beginLife(ctx)
	if err != nil {
		return err
	}
	s.log = s.log.With("server", uint32(s.ID()))
	if registered {
		if err := s.compareLogs(ctx); err != nil {
			return err
		}
	}
	pasts, err := s.comparePasts(ctx)
	if err != nil {
		return err
	}
	if err := s.startNet(); err != nil {
		return err
	}
	if err := s.openReplicas(pasts); err != nil {
		return err
	}
	s.startService()
	s.startMetrics()
	for _, task := range []func(){
		func() { s.runReports(registered) }, func() { s.recheckAhead(pasts) }, s.runSteering, s.runComparison, s.runProbe,
		s.runSpaceGuard, s.runUsage, s.runMajorityGuard, s.runPace, s.runSnapshots, s.runScrub, s.keepMetadataSeen,
	} {
		s.background.Go(task)
	}
	s.health.SetServingStatus("", grpc_health_v1.HealthCheckResponse_SERVING)
	s.log.Info("chunkserver serves", "address", s.address, "peers", s.peerAddress, "uuid", s.UUID(), "copysets", len(s.hosts.ids()))
	return nil
}

// restingPing is the time between two pings without IO. It goes with the default timeouts.
const restingPing = 200 * time.Millisecond

func (s *Server) startNet() error {
	o := s.opts.Net
	o.Self, o.Listener, o.Logger, o.Twin = s.ID(), s.peerListener, s.log, s.refusedByPeer
	o.UUID = s.book.uuid
	if o.Ping == 0 && s.opts.Heartbeat == 0 {
		o.Rest = restingPing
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
		self: s.ID(), incarnation: rand.Uint64(), cluster: s.dir.identity.Cluster,
		maxStreams: s.opts.MaxStreams, replicas: s.replicas, leaders: s.leaders, clients: &s.pace.clients,
		admission: &admission{maxOps: s.opts.MaxOps, maxBytes: s.opts.MaxBytes}, verify: s.opts.Verify, log: s.log,
	}
	s.grpc, s.health = newGRPC(s.io, &control{
		replicas: s.replicas, status: s.statusMessage, mayClaim: s.mayClaim, checkPeers: s.peersKnowSnapshots, checkReverts: s.peersKnowReverts,
		pace: s.pace.wait, scrub: s.verify, verify: s.opts.Verify,
	})
	s.startKeeper()
	s.health.SetServingStatus("", grpc_health_v1.HealthCheckResponse_NOT_SERVING)
	s.serving.Go(func() {
		if err := s.io.serve(s.listener, s.grpc); err != nil && s.life.Err() == nil {
			s.fail(fmt.Errorf("chunk service: %w", err))
		}
	})
}

// logFailed is raftlog.Options.Failed. Nobody may rely on this server any more.
func (s *Server) logFailed(err error) {
	s.fail(fmt.Errorf("the raft log cannot be written: %w", err))
}

// fail calls Options.Fatal, once. It does not block.
func (s *Server) fail(err error) {
	s.fatal.Do(func() {
		s.spawn(func() {
			s.trouble.Set("fatal", err.Error())
			s.opts.Fatal(err)
		})
	})
}

// spawn starts a goroutine of the server, unless it is closed.
func (s *Server) spawn(task func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed {
		s.background.Go(task)
	}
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
	err := s.closeReplicas()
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
		err = s.endLife()
	}
	return errors.Join(err, unlockDir(s.lock))
}
