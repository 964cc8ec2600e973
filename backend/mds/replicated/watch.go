package replicated

import (
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/await"
	"github.com/opencurve/curve-nbd/backend/copyset/raftlog"
	"github.com/opencurve/curve-nbd/backend/disk"
	"github.com/opencurve/curve-nbd/backend/internal/rare"
	"github.com/opencurve/curve-nbd/backend/internal/stall"
)

const (
	watchEvery = 200 * time.Millisecond
	// cutEvery is how often the size of the log is looked at.
	cutEvery = 10 * time.Second
	// resignEvery is the time between two tries to hand over.
	resignEvery = time.Second
	// spaceEvery is how often the free space is looked at. With less than leastFree bytes, log and file
	// could not both grow.
	spaceEvery = time.Second
	leastFree  = 24 << 20
)

var hungLeader = rare.Mark("MDS: a leader hands over because its disk hangs")

// timedLog times reads. A leader that has just started reads its log before it writes anything, so a disk that
// hangs then shows in no write.
type timedLog struct {
	*raftlog.Group
	reading *stall.Timers
}

// GetLog implements raft.LogStore.
func (l timedLog) GetLog(index uint64, entry *raft.Log) error {
	defer l.reading.Begin()()
	return l.Group.GetLog(index, entry)
}

// runWatch hands over when the disk hangs, which raft alone would never notice, because its
// heartbeats need no disk; and has the log cut when it is long.
func (m *Member) runWatch() {
	var detector stall.Detector
	cutAt, resigned := time.Now(), time.Time{}
	for range await.Ticks(m.life, watchEvery) {
		now := time.Now()
		detector.Tick(now)
		m.noteOnsets(now)
		if hung := detector.Hung(max(m.raftLog.Stalled(), m.applying.Running(), m.reading.Running()), m.opts.StallLimit); hung == 0 {
			m.trouble.Set("disk", "")
		} else {
			m.trouble.Set("disk", fmt.Sprintf("the disk hangs for %v", hung.Round(watchEvery)))
			if m.node.Leading() && now.Sub(resigned) > resignEvery {
				resigned = now
				m.tasks.Go(m.resign)
			}
		}
		if now.Sub(cutAt) >= cutEvery {
			cutAt = now
			m.cutLog()
		}
	}
}

// resign hands over to whoever is most up to date.
func (m *Member) resign() {
	if len(m.node.Voters()) < 2 {
		return
	}
	hungLeader.Reached()
	m.log.Warn("handing over, since the disk hangs")
	// The entry in flight waits for the disk, so the transfer does not wait for it.
	if _, err := m.transfer(m.life, 0, nil); err != nil && !errors.Is(err, backend.ErrNotLeader) && m.life.Err() == nil {
		m.log.Warn("handing over", "err", err)
		m.node.ForceElection(m.life)
	}
}

// cutLog drops old entries if there are too many: the file has what they did.
func (m *Member) cutLog() {
	if m.entries.Bytes() < m.opts.LogLimit {
		return
	}
	if err := m.node.Snapshot(); err != nil && m.life.Err() == nil {
		m.log.Warn("cutting the log of the metadata", "err", err)
	}
}

// runSpace tells of a full disk while the space that was reserved still lasts. runWatch cannot: it must not
// wait for the disk.
func (m *Member) runSpace() {
	for range await.Ticks(m.life, spaceEvery) {
		what := ""
		if space, err := disk.SpaceOf(m.dir); err == nil && space.Total > 0 && space.Free < leastFree {
			what = "its disk is full, and soon the metadata cannot be changed: free some space"
		}
		m.trouble.Set("space", what)
	}
}
