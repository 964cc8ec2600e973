package replicated

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/raft/leadership"
	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
)

const (
	watchEvery = 200 * time.Millisecond
	// cutEvery is how often the size of the log is looked at.
	cutEvery = 10 * time.Second
	// spaceEvery is how often the free space is looked at. With less than leastFree bytes, log and file
	// could not both grow.
	spaceEvery = time.Second
	leastFree  = 24 << 20
)

var markedMoves = map[leadership.Reason]*planted.RarePath{
	leadership.Claimed:   planted.MarkRare("MDS: a leader hands over because a gateway cannot reach it"),
	leadership.Hung:      planted.MarkRare("MDS: a leader hands over because its disk hangs"),
	leadership.Leaseless: planted.MarkRare("MDS: a leader hands over because it gets no lease"),
}

// timedLog times reads. A leader that has just started reads its log before it writes anything, so a disk that
// hangs then shows in no write.
type timedLog struct {
	*raftlog.Group
	reading *raftnode.StallTimers
}

// GetLog implements raft.LogStore.
func (l timedLog) GetLog(index uint64, entry *raft.Log) error {
	defer l.reading.Begin()()
	return l.Group.GetLog(index, entry)
}

// runWatch compacts the log when it is long, and reports to the node the faults that raft does not notice. Raft's
// heartbeats need no disk, and they tolerate a link so slow that each lease has expired when it is granted.
func (m *Member) runWatch() {
	var detector timing.Awake
	cutAt := time.Now()
	for range waits.Ticks(m.life, watchEvery) {
		now := time.Now()
		detector.Tick(now, raftnode.StallGap)
		m.noteOnsets()
		hung := detector.Hung(max(m.raftLog.Stalled(), m.applying.Running(), m.reading.Running()), m.times.Stall)
		if hung == 0 {
			m.trouble.End("disk")
		} else {
			m.trouble.Report("disk", ownProblem(problem.DiskHung, "the disk hangs for %v", hung.Round(watchEvery)))
		}
		m.node.Review(raftnode.Report{Health: leadership.Health{Unhealthy: hung > 0, Stall: hung, Leaseless: detector.Observed(m.leasing.Running())}})
		if now.Sub(cutAt) >= cutEvery {
			cutAt = now
			m.cutLog()
		}
	}
}

// cutLog compacts the log if it exceeds its limit. The file has the changes of the dropped entries.
func (m *Member) cutLog() {
	if m.entries.Bytes() < m.opts.LogLimit {
		return
	}
	if err := m.node.Snapshot(); err != nil && m.life.Err() == nil {
		m.log.Warn("cutting the log of the metadata", "err", err)
	}
}

// runSpace reports a full disk before the reserved space is used up. It is separate from runWatch, which must not block
// on the disk.
func (m *Member) runSpace() {
	for range waits.Ticks(m.life, spaceEvery) {
		what := ""
		if space, err := disk.SpaceOf(m.dir); err == nil && space.Total > 0 && space.Free < leastFree {
			what = "its disk is full, and soon the metadata cannot be changed: free some space"
		}
		m.trouble.Report("space", ownProblem(problem.DiskFull, "%s", what))
	}
}
