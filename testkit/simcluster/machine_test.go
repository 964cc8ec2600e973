//go:build planted && !race

package simcluster

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// machine has one disk, and one process at a time: a chunkserver or an MDS.
type machine struct {
	c    *cluster
	host string
	pool string
	// program runs until its process dies, or returns why it cannot start.
	program func(*process) error
	disk    drive
	process atomic.Pointer[process]
	// serverID is that of its chunkserver, once the MDS has given it one.
	serverID atomic.Uint32
	// gone: the machine never starts again.
	gone bool
	// mayRefuse: its disk has lost something without which a chunkserver may refuse to run. refused: it has done so.
	mayRefuse, refused atomic.Bool
	// logDamaged: its raft log or a payload of it may be damaged, so a replica may stop and be rebuilt.
	logDamaged atomic.Bool
	// excused: a fault of this machine lasts, so it may fail at the same thing again and again.
	excused atomic.Bool
}

// process is one run of a program. After its death it is closed in the background, and reaches nothing.
type process struct {
	*machine
	net   *virtual.Process
	fs    *crashfs.FS
	log   *slog.Logger
	life  context.Context
	die   context.CancelFunc
	clock clock
	// serving is set when the program has started, and closed is closed when it has returned.
	serving atomic.Bool
	closed  chan struct{}
	// listedChunks returns the files that the replicas of a chunkserver list. It is set before serving.
	listedChunks func() []backend.ChunkID
	// predecessor is closed when the program of the process before this one has returned. It is nil for the first.
	predecessor <-chan struct{}
}

func (c *cluster) newMachine(host, pool string, program func(*process) error) *machine {
	m := &machine{c: c, host: host, pool: pool, program: program}
	m.disk.init(c)
	m.start()
	return m
}

func (m *machine) id() backend.ServerID { return backend.ServerID(m.serverID.Load()) }
func (m *machine) running() bool        { return m.process.Load().life.Err() == nil }
func (m *machine) serves() bool         { return m.running() && m.process.Load().serving.Load() }

// start starts the program in the background, unless it runs.
func (m *machine) start() {
	last := m.process.Load()
	if m.gone || last != nil && m.running() {
		return
	}
	p := &process{machine: m, net: m.c.net.Start(m.host), closed: make(chan struct{})}
	if last != nil {
		p.predecessor = last.closed
	}
	p.life, p.die = context.WithCancel(context.Background())
	p.fs = m.disk.mount(p.life)
	p.log = slog.New(processLog{m.c.log.Handler(), p}).With("host", m.host)
	m.process.Store(p)
	m.c.tasks.Go(p.run)
}

// run is the service manager, which starts a program again that has found its disk full.
func (p *process) run() {
	defer close(p.closed)
	err := p.program(p)
	for errors.Is(err, backend.ErrNoSpace) && p.c.filled.Load() && p.life.Err() == nil {
		p.log.Info("the program cannot start on a full disk", "err", err)
		time.Sleep(time.Second)
		err = p.program(p)
	}
	if err != nil {
		p.exit(err)
	}
}

// exit is for a program that cannot go on.
func (p *process) exit(err error) {
	if !p.mayRefuse.Load() {
		p.violate("the program ends: %v", err)
	} else if p.life.Err() == nil {
		p.log.Warn("the program refuses its damaged disk", "err", err)
		p.refused.Store(true)
		p.die()
		p.net.Kill()
	}
}

// stop ends the process at once. With powerCut, the disk loses some of what was not synced.
func (m *machine) stop(powerCut bool) {
	synctest.Wait() // network and disk end at the same moment
	p := m.process.Load()
	p.fs.Kill()
	p.die()
	if !powerCut {
		p.net.Kill()
		return
	}
	p.net.CutPower()
	m.disk.cutPower()
}

// violate ignores what a dead process complains of.
func (p *process) violate(format string, args ...any) {
	if p.life.Err() == nil {
		p.c.violate(p.host+": "+format, args...)
	}
}

// processLog drops the messages of a dead process. It also tells the instruments which process a raft node is of.
type processLog struct {
	slog.Handler
	process *process
}

// asker is the key of a context value that receives the process of a log.
type asker struct{}

// processOf returns the process whose log a handler writes to, however it is wrapped.
func processOf(h slog.Handler) (p *process) {
	h.Enabled(context.WithValue(context.Background(), asker{}, &p), slog.LevelError)
	return p
}

func (h processLog) Enabled(ctx context.Context, level slog.Level) bool {
	if p, asks := ctx.Value(asker{}).(**process); asks {
		*p = h.process
	}
	return h.process.life.Err() == nil && h.Handler.Enabled(ctx, level)
}

func (h processLog) Handle(ctx context.Context, r slog.Record) error {
	if r.Level >= slog.LevelWarn {
		h.process.c.refusals.warned(h.process, r)
	}
	return h.Handler.Handle(ctx, r)
}

func (h processLog) WithAttrs(attrs []slog.Attr) slog.Handler {
	return processLog{h.Handler.WithAttrs(attrs), h.process}
}
