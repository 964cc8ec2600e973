//go:build planted && !race

package simcluster

import (
	"context"
	"path"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend/copyset/raftlog"
	"github.com/opencurve/curve-nbd/backend/internal/virtual"
	"github.com/opencurve/curve-nbd/backend/testkit/crashfs"
)

// logTail tracks the writes to a raft log for which the disk holds no proof yet that they were durable. The proof is a
// later round of writes that is synced too, or the log's mark file. After a crash, no log can tell rot in such a write
// from a write that was torn and never acknowledged. So that rot is beyond the fault budget.
type logTail struct {
	mu     sync.Mutex
	writes []logWrite
}

type logWrite struct {
	crashfs.Call
	// by is the handle of the process. What a later process writes while it opens the log proves nothing.
	by     *crashfs.FS
	synced bool
}

// note is told of every call that is about to take effect on the disk.
func (t *logTail) note(by *crashfs.FS, call crashfs.Call) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case call.Op == crashfs.OpSyncData && call.Path == path.Join(logDir, "mark"):
		t.writes = nil
	case call.Op == crashfs.OpWrite && isSegment(call.Path):
		t.writes = append(t.writes, logWrite{Call: call, by: by})
	case call.Op == crashfs.OpSyncData && isSegment(call.Path):
		own := func(w logWrite) bool { return w.by == by && w.Path == call.Path }
		if !slices.ContainsFunc(t.writes, func(w logWrite) bool { return own(w) && !w.synced }) {
			return
		}
		t.writes = slices.DeleteFunc(t.writes, func(w logWrite) bool { return own(w) && w.synced })
		for i, w := range t.writes {
			t.writes[i].synced = w.synced || own(w)
		}
	}
}

func (t *logTail) contains(file string, off int64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.ContainsFunc(t.writes, func(w logWrite) bool {
		return w.Path == file && off >= w.Off && off < w.Off+int64(w.Len)
	})
}

func isSegment(file string) bool { return path.Dir(file) == logDir && path.Ext(file) == ".segment" }

// A log stores three terms and is killed. Each byte rots in turn, and the log must keep the last term or report damage,
// except in the tail. The tail must not reach further back than the last write, and must end with the mark.
func TestOnlyRotInTheTailOfARaftLogLosesATermUnnoticed(t *testing.T) {
	const lastTerm = 3
	key, opts := []byte("term"), raftlog.Options{SegmentBytes: 64 << 10}
	for _, idle := range []time.Duration{0, time.Second} {
		virtual.Run(t, func(t *testing.T) {
			must := twoPools{t: t}.must
			d := &drive{c: newCluster(1, "", t.TempDir()), platter: crashfs.New(crashfs.Options{Unit: 512})}
			opts.Logger = d.c.log
			must(d.direct().MkdirAll(dataDir))
			must(d.direct().SyncDir("/"))
			fs := d.mount(context.Background())
			log, err := raftlog.Open(fs, logDir, opts)
			must(err)
			for term := range uint64(lastTerm) {
				must(log.Group(1).SetUint64(key, term+1))
			}
			time.Sleep(idle)
			fs.Kill()
			_ = log.Close() // the process is dead

			file, unnoticed, spared := d.files(logDir)[0], 0, 0
			for off := int64(0); off < 12<<10; off += 7 {
				rotten := d.platter.Crash(0)
				must(rotten.Flip(file, off, 0))
				log, err := raftlog.Open(rotten, logDir, opts)
				must(err)
				term, _ := log.Group(1).GetUint64(key) // a missing term is 0
				lost := term != lastTerm && len(log.Damaged()) == 0
				must(log.Close())
				switch inTail := d.tail.contains(file, off); {
				case lost && !inTail:
					t.Fatalf("after %v, rot at %d takes the term back to %d unnoticed", idle, off, term)
				case lost:
					unnoticed++
					spared++
				case inTail:
					spared++
				}
			}
			if (unnoticed > 0) != (idle == 0) || (spared > 0) != (idle == 0) || spared > 512/7+1 {
				t.Errorf("after %v, %d of the offsets are in the tail, and rot goes unnoticed at %d", idle, spared, unnoticed)
			}
		})
	}
}
