//go:build planted && !race

package simcluster

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/chunkserver"
	"github.com/opencurve/curve-nbd/backend/chunkstore"
	"github.com/opencurve/curve-nbd/backend/copyset/raftlog"
	"github.com/opencurve/curve-nbd/backend/copyset/raftnet"
	"github.com/opencurve/curve-nbd/backend/internal/simnet"
	"github.com/opencurve/curve-nbd/backend/mds"
	mdscluster "github.com/opencurve/curve-nbd/backend/mds/cluster"
	"github.com/opencurve/curve-nbd/backend/mds/store"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/backend/testkit/crashfs"
)

const (
	dataDir  = "/data"
	copysets = 2
	mdsHost  = "10.0.2.1"
)

// cluster is one run of the simulation.
type cluster struct {
	seed     uint64
	bug      bug
	net      *simnet.Network
	mds      *mds.MDS
	machines []*machine
	// operator reaches the chunkservers from a host without faults.
	operator *remote.Chunks
	logLimit int64
	log      *slog.Logger
	record   record
	// preempting: goroutines of raft are delayed at random.
	preempting atomic.Bool
	// tasks are the goroutines that start and close processes.
	tasks sync.WaitGroup

	// mu guards the fields below.
	mu         sync.Mutex
	rnd        *rand.Rand
	text       bytes.Buffer
	violations []string
}

func newCluster(seed uint64, planted bug) (*cluster, error) {
	c := &cluster{seed: seed, bug: planted, net: simnet.New(seed), rnd: rand.New(rand.NewPCG(seed, 1))}
	c.log = slog.New(slog.NewTextHandler(c, &slog.HandlerOptions{Level: *logLevel}))
	c.record.init()
	c.logLimit = pick(c, int64(128<<10), 256<<10, 64<<20)
	servers := pick(c, 3, 3, 4, 5)
	var err error
	c.mds, err = mds.New(store.NewMemory(), mds.Options{
		Log: c.log.With("mds", 1),
		Cluster: &mdscluster.Options{
			UnstableAfter: time.Second, OfflineAfter: pick(c, 2*time.Second, time.Hour), BalanceEvery: 2 * time.Second,
			Auto: mdscluster.AutoCopysets{MinServers: servers, Count: copysets},
		},
	})
	if err != nil {
		return nil, err
	}
	c.operator = remote.NewChunks(resolver{c.mds}, remote.Options{Client: "operator", Dial: c.net.Start(mdsHost).Dial, Logger: c.log})
	for i := range servers {
		m := &machine{c: c, host: fmt.Sprintf("10.0.0.%d", i+1), disk: crashfs.New(crashfs.Options{Unit: pick(c, 512, 4096, 4096)})}
		c.machines = append(c.machines, m)
		m.start()
		for m.process.Load().server.Load() == nil && !c.failed() { // so that its id is i+1
			time.Sleep(time.Millisecond)
		}
	}
	return c, nil
}

// resolver is the MDS as a remote.Resolver.
type resolver struct{ *mds.MDS }

func (r resolver) Server(ctx context.Context, id backend.ServerID) (backend.ServerInfo, error) {
	all, err := r.Servers(ctx)
	if err != nil {
		return backend.ServerInfo{}, err
	}
	return all[id-1], nil
}

// Write collects the logs of all servers.
func (c *cluster) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.text.Write(p)
}

// violate records a broken invariant.
func (c *cluster) violate(format string, args ...any) {
	what := fmt.Sprintf(format, args...)
	c.log.Error("VIOLATION: " + what)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.violations = append(c.violations, what)
}

func (c *cluster) failed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.violations) > 0
}

// below returns a random number in [0, n).
func below[T ~int | ~int64](c *cluster, n T) T {
	c.mu.Lock()
	defer c.mu.Unlock()
	return T(c.rnd.Int64N(int64(n)))
}

func pick[T any](c *cluster, from ...T) T { return from[below(c, len(from))] }

// machine has one disk, and one chunkserver at a time.
type machine struct {
	c    *cluster
	host string
	// disk is what the next process gets.
	disk *crashfs.FS
	// syncTime is added to every sync of the raft log, of its payloads, and of the watchdog's probe.
	syncTime atomic.Int64
	process  atomic.Pointer[process]
}

// process is one run of a chunkserver. After its death it is closed in the background, and reaches nothing.
type process struct {
	*machine
	backend.Topology
	net    *simnet.Process
	server atomic.Pointer[chunkserver.Server]
	life   context.Context
	die    context.CancelFunc
}

func (m *machine) running() bool { return m.process.Load().life.Err() == nil }

// start starts a chunkserver in the background, unless one runs.
func (m *machine) start() {
	if m.process.Load() != nil && m.running() {
		return
	}
	c := m.c
	p := &process{machine: m, Topology: c.mds, net: c.net.Start(m.host)}
	p.life, p.die = context.WithCancel(context.Background())
	m.process.Store(p)
	disk := m.disk
	disk.OnCall(m.delaySync)
	o := chunkserver.Options{
		Topology: p, Listener: p.net.Listen(6710), PeerListener: p.net.Listen(6711), NoLock: true,
		Net:    raftnet.Options{Dial: p.net.Dial},
		Log:    raftlog.Options{SegmentBytes: 1 << 20, Reserve: 1},
		Chunks: chunkstore.Options{WriteWorkers: 2, ReadWorkers: 2, FlushWorkers: 1, SyncWorkers: 2, QueueDepth: 16},
		Space:  func() (int64, int64, error) { return 100 << 30, 200 << 30, nil },
		Fatal:  func(err error) { p.violate("the chunkserver ends: %v", err) },
		Logger: slog.New(processLog{c.log.Handler(), p}).With("host", m.host),

		LogLimit: c.logLimit, ReportEvery: 250 * time.Millisecond, HealthyFor: 2 * time.Second,
	}
	c.tasks.Go(func() {
		s, err := chunkserver.Open(disk, dataDir, o)
		if err != nil {
			p.violate("the chunkserver cannot open its directory: %v", err)
			return
		}
		if err := s.Start(p.life); err != nil {
			p.violate("the chunkserver does not start: %v", err)
		}
		p.server.Store(s)
		<-p.life.Done()
		_ = s.Close() // its disk is gone
	})
}

func (m *machine) delaySync(call crashfs.Call) error {
	if call.Op == crashfs.OpSyncData && (strings.HasPrefix(call.Path, dataDir+"/log/") || strings.HasSuffix(call.Path, "probe") || call.Len > 0) {
		time.Sleep(100*time.Microsecond + below(m.c, time.Millisecond) + time.Duration(m.syncTime.Load()))
	}
	return nil
}

// stop ends the chunkserver at once. With powerCut, the disk loses some of what was not synced.
func (m *machine) stop(powerCut bool) {
	synctest.Wait() // network and disk end at the same moment
	p := m.process.Load()
	p.die()
	m.disk = m.disk.Kill()
	if !powerCut {
		p.net.Kill()
		return
	}
	p.net.CutPower()
	m.disk = m.disk.Crash(uint64(below(m.c, int64(1)<<62)))
}

// violate ignores what a dead process complains of.
func (p *process) violate(format string, args ...any) {
	if p.life.Err() == nil {
		p.c.violate(p.host+": "+format, args...)
	}
}

func (p *process) reachMDS() error {
	if p.life.Err() != nil || !p.c.net.Reachable(p.host, mdsHost) {
		return fmt.Errorf("%w: the MDS", backend.ErrUnreachable)
	}
	return nil
}

// Register implements backend.Topology.
func (p *process) Register(ctx context.Context, info backend.ServerInfo) (backend.ServerInfo, error) {
	if err := p.reachMDS(); err != nil {
		return info, err
	}
	return p.Topology.Register(ctx, info)
}

// Heartbeat implements backend.Topology. The answer takes time, so that it may be outdated when it arrives.
func (p *process) Heartbeat(ctx context.Context, r backend.Report) (backend.Instructions, error) {
	if err := p.reachMDS(); err != nil {
		return backend.Instructions{}, err
	}
	defer time.Sleep(time.Millisecond + below(p.c, 5*time.Millisecond))
	return p.Topology.Heartbeat(ctx, r)
}

// processLog drops the messages of a dead process. It also tells the instruments which process a raft node is of.
type processLog struct {
	slog.Handler
	process *process
}

func (h processLog) Enabled(ctx context.Context, level slog.Level) bool {
	return h.process.life.Err() == nil && h.Handler.Enabled(ctx, level)
}

func (h processLog) WithAttrs(attrs []slog.Attr) slog.Handler {
	return processLog{h.Handler.WithAttrs(attrs), h.process}
}
