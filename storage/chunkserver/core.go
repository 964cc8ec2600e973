package chunkserver

import (
	"context"
	"fmt"
	"log/slog"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

// core is the state that all parts of a server share: its disk, its connections, its replicas and its goroutines. It
// refers to none of the parts.
type core struct {
	opts Options
	// scale and its times do not change once the server serves.
	scale timing.Scale
	times timing.Raft
	log   *slog.Logger
	fs    disk.FS
	dir   *dataDir

	store   *chunkstore.Store
	raftLog *raftlog.Log
	// logBytes is raftLog.Bytes.
	logBytes func() int64

	address, peerAddress string
	net                  *raftnet.Net // from Start on
	peers                *peers
	book                 book

	replicas *replicaSet
	hosts    hosting
	leaders  *leaders

	trouble  backend.Troubles
	draining atomic.Bool
	fatal    sync.Once
	// report has a token when the next report to the MDS should start now.
	report chan struct{}

	// life ends with Close. background are the server's goroutines.
	life       context.Context
	stop       context.CancelFunc
	background sync.WaitGroup
	// mu guards closed, and Server.started.
	mu     sync.Mutex
	closed bool
}

func (c *core) id() backend.ServerID { return c.dir.identity.Server }

// reportSoon starts the next report now. It does not block.
func (c *core) reportSoon() { waits.Wake(c.report) }

// logFailed is raftlog.Options.Failed. The server cannot acknowledge anything from then on, so it fails.
func (c *core) logFailed(err error) {
	c.fail(fmt.Errorf("the raft log cannot be written: %w", err))
}

// fail calls Options.Fatal, once. It does not block.
func (c *core) fail(err error) {
	c.fatal.Do(func() {
		c.spawn(func() {
			c.trouble.Report("fatal", ownProblem(problem.ServerFailed, "%v", err))
			c.opts.Fatal(err)
		})
	})
}

// spawn starts a goroutine of the server, unless it is closed.
func (c *core) spawn(task func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.closed {
		c.background.Go(task)
	}
}

// repeat does something now, and then regularly until the server ends.
func (c *core) repeat(every time.Duration, do func()) {
	do()
	for waits.Sleep(c.life, waits.UntilBeat(every)) {
		do()
	}
}

// copysetsHere lists the copysets that have a directory.
func (c *core) copysetsHere() ([]backend.CopysetID, error) {
	names, err := c.fs.ReadDir(c.dir.copysetsDir())
	if err != nil {
		return nil, disk.Error("list "+c.dir.copysetsDir(), err)
	}
	var ids []backend.CopysetID
	for _, name := range names {
		n, err := strconv.ParseUint(name, 10, 32)
		if err != nil || strconv.FormatUint(n, 10) != name {
			c.log.Warn("not a copyset's directory, left alone", "path", c.dir.copysetsDir()+"/"+name)
			continue
		}
		ids = append(ids, backend.CopysetID(n))
	}
	return ids, nil
}

// damage returns why the log of a replica cannot be trusted, nil if it can.
func (c *core) damage(id backend.CopysetID) error { return c.raftLog.Damaged()[id] }

// replicasHere lists the copysets whose directory has a replica, and not only a tombstone.
func (c *core) replicasHere() (replicas []backend.CopysetID, err error) {
	ids, err := c.copysetsHere()
	for _, id := range ids {
		names, err := c.fs.ReadDir(c.dir.copysetDir(id))
		if err != nil {
			return nil, disk.Error("list "+c.dir.copysetDir(id), err)
		}
		if len(recordVersions(names, hostedName)) > 0 {
			replicas = append(replicas, id)
		}
	}
	return replicas, err
}
