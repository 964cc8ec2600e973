package replicated

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
)

// checkHistory refuses to start if the metadata file does not match the log, or has changes that the leader lacks. The
// latter happens when a majority was restored from old copies, which raft cannot detect. This member could then win an
// election with its longer log, and erase the changes that the others have made since. If no leader answers in time,
// the member starts, and the longer log wins.
func (m *Member) checkHistory() error {
	if m.state.Mark().Index < m.snaps.needs() {
		return fmt.Errorf("%w: %s was lost, or is older than its log. %s", backend.ErrInvalid, FileName, toReplace)
	}
	conf, err := raftnode.StoredConfiguration(raftnode.Options{
		Self: m.self.ID, Times: m.times, Machine: fsm{m}, Log: m.entries, Snapshots: &m.snaps, Logger: memberLogger(m.log),
	})
	if err != nil {
		return err
	}
	book := addressesOf(conf)
	delete(book, m.self.ID)
	if len(book) == 0 {
		strayed, err := m.fileDivergesFromLog()
		if err == nil && strayed {
			err = fmt.Errorf("%w: its log is older than its metadata: put back %s and %s of the same moment, or get the metadata back with `curve-nbd mds rebuild`",
				backend.ErrInvalid, FileName, LogName)
		}
		return err
	}
	past, err := m.progress()
	if err != nil || past.Index == 0 {
		return err
	}
	ctx, cancel := context.WithTimeout(m.life, m.times.Ask)
	defer cancel()
	refusals := waits.Gather(slices.Collect(maps.Values(book)), func(address string) (error, bool) {
		who, err := m.askWho(ctx, address, &pb.WhoRequest{Metadata: pb.ProgressOf(past)})
		if err != nil {
			return nil, false
		}
		return cmp.Or(m.checkReplaced(book, address, who), m.checkOlder(address, who)), true
	})
	return cmp.Or(slices.Collect(maps.Values(refusals))...)
}

// checkOlder returns an error if the answer is from a leader that lacks changes of this member.
func (m *Member) checkOlder(address string, who *pb.MemberList) error {
	if who.GetCluster() != m.self.Cluster || !who.GetOlder() {
		return nil
	}
	return fmt.Errorf("%w: it knows newer metadata than the MDS at %s, which leads: the others were set back to old copies. "+
		"To go on from the newer ones, stop all MDS, use `curve-nbd mds restore %s --data-dir NEW`, and have the others join that one; "+
		"to do without them, use `curve-nbd mds remove mds%d`, keep this directory, and start this MDS on a new one",
		backend.ErrInvalid, address, m.dir, m.self.ID)
}

// progress says how far the file has come.
func (m *Member) progress() (p backend.Progress, err error) {
	return read(m.life, m, func(tx store.Txn) (backend.Progress, error) { return store.ProgressAt(tx, m.state.Mark().Index) })
}

// lacks reports, on the leader, whether the group lacks the change seen. Committed changes count even if this file has
// not applied them yet.
func (m *Member) lacks(ctx context.Context, seen backend.Progress) (lacks bool, err error) {
	return read(ctx, m, func(tx store.Txn) (bool, error) {
		if lacks, err := store.Lacks(tx, m.node.CommitIndex(), seen); err != nil || lacks {
			return lacks, err
		}
		return store.Dropped(tx, seen)
	})
}

// fileDivergesFromLog reports whether the file has applied changes that are no longer in the log. That happens when a majority was
// restored from old copies: raft then silently replaces entries that were applied here. A file that was just pulled may
// be ahead of the log, and does not count.
func (m *Member) fileDivergesFromLog() (bool, error) {
	mark, err := m.mark()
	if err != nil {
		return false, err
	}
	if mark.Index == m.pulledTo.Load() { // the log has yet to catch up
		return false, nil
	}
	last, err := m.entries.LastIndex()
	if err != nil {
		return false, err
	}
	if cut := m.snaps.newest(); cut != nil {
		last = max(last, cut.Index)
	}
	if last < mark.Index {
		return true, nil
	}
	var entry raft.Log
	if err := m.entries.GetLog(mark.Index, &entry); errors.Is(err, raft.ErrLogNotFound) {
		return false, nil // the log was compacted
	} else if err != nil {
		return false, err
	}
	return entry.Term != mark.Term, nil
}
