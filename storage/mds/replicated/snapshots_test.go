package replicated

import (
	"testing"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
)

// Raft stores its own snapshot in another goroutine than the one that installs the leader's. If the older
// snapshot won, the member would start from an entry after which its log has a gap.
func TestSlowLocalSnapshotDoesNotReplaceANewerInstalledOne(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	log, err := raftlog.Open(disk.OS(), t.TempDir(), raftlog.Options{})
	must(err)
	defer log.Close()
	var s snapshots
	must(s.open(log.Group(groupID)))
	local, err := s.Create(raft.SnapshotVersionMax, 10, 1, raft.Configuration{}, 1, nil)
	must(err)
	must(indexSnapshot{index: 10}.Persist(local))

	received, err := s.Create(raft.SnapshotVersionMax, 500, 2, raft.Configuration{}, 1, nil)
	must(err)
	must(received.Close())
	must(s.installed())

	if err := local.Close(); err == nil {
		t.Error("raft was told that the older snapshot is stored")
	}
	var restarted snapshots
	must(restarted.open(log.Group(groupID)))
	if now, stored := s.newest().Index, restarted.newest().Index; now != 500 || stored != 500 {
		t.Errorf("the newest snapshot is of entry %d, after a restart of entry %d, want 500", now, stored)
	}
}
