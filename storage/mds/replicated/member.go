package replicated

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
)

// The files in a member's directory. A directory with only FileName is from a release without raft groups.
const (
	FileName = "meta.db"
	LogName  = "log"
	// PulledName is a copy of another member's file that is not complete yet.
	PulledName = FileName + ".new"
)

// groupID identifies the group to the raft log and the links.
const groupID backend.CopysetID = 1

// Member is one MDS of the group.
type Member struct {
	opts  Options
	times timing.Raft
	log   *slog.Logger
	dir   string

	raftLog   *raftlog.Log
	entries   *raftlog.Group
	self      identity
	snaps     snapshots
	net       *raftnet.Net
	addresses addressBook
	links     *raftnet.Group
	node      *raftnode.Node
	// servedTerm is the term that is being served, nil for none. changed wakes when it or the leader changes, and
	// when this member fails.
	servedTerm atomic.Pointer[term]
	changed    waits.Broadcast
	// proposing is held while an entry is in flight, and during a leadership transfer.
	proposing waits.Mutex

	// stateMu guards state. Users hold it for reading, and pullFrom and release hold it to replace state.
	stateMu sync.RWMutex
	state   *store.State
	// applied is the last entry that the state has. applying times the write of the next ones.
	applied  atomic.Uint64
	applying raftnode.StallTimer
	// reading times raft's reads of the log.
	reading raftnode.StallTimers
	// leasing times the calls that wait for a lease.
	leasing raftnode.StallTimers
	// pulls counts how often the file was pulled.
	pulls atomic.Int64
	// pulledTo is the last change of a file that was pulled: it may be ahead of the log.
	pulledTo atomic.Uint64
	// used caches that the cluster has had a copyset: see unused.
	used    atomic.Bool
	trouble backend.Troubles
	// lostSecrets has the problem of a missing store key. It concerns the cluster, so it is not part of trouble.
	lostSecrets backend.Troubles
	// lostSince and joiningSince record since when each member is unreachable, or has no vote.
	lostSince, joiningSince onsets

	// members serializes changes of the group's membership.
	members waits.Mutex
	// learned has the time at which each learner last asked for a vote, by its id.
	learned sync.Map

	failOnce sync.Once
	failed   atomic.Pointer[error]
	// life is cancelled when the member closes. tasks counts its goroutines.
	life  context.Context
	stop  context.CancelFunc
	tasks sync.WaitGroup
	once  sync.Once
	ended error
}

// Open starts the member in dir. An empty directory joins the group of Options.Join, or else founds a new one. Metadata
// of a release without raft groups become a group of one.
//
// Open returns backend.ErrInvalid for a directory that holds something else, backend.ErrBusy if another process has it
// open, backend.ErrExists if another directory has joined with this address, and the errors of store.OpenBolt.
func Open(ctx context.Context, dir string, o Options) (_ *Member, err error) {
	if o, err = o.withDefaults(); err != nil {
		return nil, err
	}
	m := &Member{opts: o, log: o.Logger, dir: dir}
	m.times = timing.Scale(o.TimeScale).MDS()
	m.trouble = backend.Troubles{Log: m.log, Changed: func() {}}
	m.lostSecrets.Log = m.log
	m.life, m.stop = context.WithCancel(context.Background())
	defer func() {
		if err != nil {
			m.stop()
			err = errors.Join(advise(err), m.release())
		}
	}()
	if err := disk.RemoveIfThere(m.path(PulledName)); err != nil {
		return nil, fmt.Errorf("remove what is left of a copy: %w", err)
	}
	if m.state, err = store.OpenState(m.path(FileName)); err != nil {
		return nil, err
	}
	if m.raftLog, err = raftlog.Open(o.FS, m.path(LogName), m.logOptions()); err != nil {
		return nil, err
	}
	m.entries = m.raftLog.Group(groupID)
	if err := m.identify(ctx); err != nil {
		return nil, err
	}
	if o.Keys != nil && o.Keys.Len() == 0 {
		_ = m.ShareKeys(ctx) // before this member can lead; the leader repeats the exchange
	}
	if err := m.startRaft(); err != nil {
		return nil, fmt.Errorf("start the raft group of the metadata: %w", err)
	}
	m.startMetrics()
	m.tasks.Go(m.runWatch)
	m.tasks.Go(m.runSpace)
	m.tasks.Go(m.runJoin)
	m.tasks.Go(m.runMissing)
	m.tasks.Go(m.runSeek)
	if o.Keys != nil {
		m.tasks.Go(m.runWipe)
	}
	return m, nil
}

func (m *Member) path(name string) string { return filepath.Join(m.dir, name) }

// toReplace is the advice for a directory that cannot be used any more.
const toReplace = "If other MDS serve, take this one out with `curve-nbd mds remove`, keep this directory, and let a new one --join them; " +
	"if not, `curve-nbd mds rebuild` has newer metadata than a backup"

// advise appends toReplace to errors that mean damage.
func advise(err error) error {
	if errors.Is(err, backend.ErrNoSpace) {
		return err // the directory is sound
	}
	if errors.Is(err, backend.ErrChecksum) || errors.Is(err, backend.ErrIO) || errors.Is(err, store.ErrDiverged) {
		return fmt.Errorf("%w. %s", err, toReplace)
	}
	return err
}

// fail records the first fatal error, and reports it to Options.Failed.
func (m *Member) fail(err error) {
	m.failOnce.Do(func() {
		err = advise(err)
		m.failed.Store(&err)
		m.trouble.Report("fatal", ownProblem(problem.ServerFailed, "%v", err))
		m.changed.Wake()
		m.opts.Failed(err)
	})
}

func (m *Member) failure() error {
	if p := m.failed.Load(); p != nil {
		return *p
	}
	return nil
}

// view runs fn with the state, which is not replaced or closed meanwhile.
func (m *Member) view(fn func(*store.State) error) error {
	m.stateMu.RLock()
	defer m.stateMu.RUnlock()
	if m.state == nil {
		return backend.ErrClosed
	}
	return fn(m.state)
}

// read returns the result of get on this member's metadata, which may be stale.
func read[T any](ctx context.Context, m *Member, get func(store.Txn) (T, error)) (found T, err error) {
	err = m.view(func(s *store.State) (err error) {
		found, err = store.Read(ctx, s, get)
		return err
	})
	return found, err
}

// mark returns the last entry that the metadata have.
func (m *Member) mark() (mark store.Mark, err error) {
	err = m.view(func(s *store.State) error { mark = s.Mark(); return nil })
	return mark, err
}

// Close ends the member without handing over: see HandOver.
func (m *Member) Close() error {
	m.once.Do(func() {
		m.stop()
		m.raftLog.Leave() // or raft waits until a full disk has space again
		m.ended = m.node.Close()
		m.tasks.Wait()
		m.stopMetrics()
		m.ended = errors.Join(m.ended, m.release())
	})
	return m.ended
}

// release closes what Open has opened.
func (m *Member) release() error {
	var errs []error
	if m.net != nil {
		errs = append(errs, m.net.Close())
	} else {
		m.opts.Links.Close()
	}
	if m.raftLog != nil {
		if err := m.raftLog.Close(); m.failure() == nil {
			errs = append(errs, err)
		}
	}
	m.stateMu.Lock()
	defer m.stateMu.Unlock()
	if m.state != nil {
		errs = append(errs, m.state.Close())
		m.state = nil
	}
	return errors.Join(errs...)
}

// Trouble says what is wrong with this member, nil for nothing.
func (m *Member) Trouble() (what []string) {
	return each.Map(m.troubles(), func(t backend.Trouble) string { return t.What })
}

func (m *Member) troubles() []backend.Trouble { return append(m.trouble.List(), m.restoreTrouble()...) }
