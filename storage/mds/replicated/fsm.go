package replicated

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// applyRetry is the pause before entries that could not be applied are tried again.
const applyRetry = 100 * time.Millisecond

var fileCopied = planted.MarkRare("MDS: a member installs a raft snapshot, and copies the metadata")

// fsm is the Member as raft's state machine. Its methods run on one goroutine.
type fsm struct{ *Member }

var _ raft.BatchingFSM = fsm{}

// Apply implements raft.FSM.
func (f fsm) Apply(log *raft.Log) any { return f.ApplyBatch([]*raft.Log{log})[0] }

// ApplyBatch implements raft.BatchingFSM. The entries that arrive together are one change of the
// file.
func (f fsm) ApplyBatch(logs []*raft.Log) []any {
	responses := make([]any, len(logs))
	if err := f.applyLogs(logs); err != nil {
		err = fmt.Errorf("%w: %v", backend.ErrClosed, err)
		for i := range responses {
			responses[i] = err
		}
	}
	return responses
}

func (f fsm) applyLogs(logs []*raft.Log) error {
	if err := f.failure(); err != nil {
		return err
	}
	last := logs[len(logs)-1].Index
	// The others may commit an entry before it is durable here. Neither the file nor an acknowledgement may get ahead
	// of the local log.
	if err := f.entries.WaitDurable(last); err != nil {
		err = fmt.Errorf("raft log: %w", err)
		f.fail(err)
		return err
	}
	var entries []store.LogEntry
	for _, log := range logs {
		if log.Type == raft.LogCommand {
			entries = append(entries, store.LogEntry{Index: log.Index, Term: log.Term, Changes: log.Data})
		}
	}
	if err := f.applyEntries(entries, last); err != nil {
		return err
	}
	f.applied.Store(last)
	return nil
}

// applyEntries retries until the entries are applied, because they are committed and cannot be skipped.
func (f fsm) applyEntries(entries []store.LogEntry, last uint64) error {
	f.applying.Begin()
	defer f.applying.End()
	defer f.trouble.End("apply")
	for {
		err := f.applyOnce(entries, last)
		switch {
		case err == nil:
			return nil
		case errors.Is(err, backend.ErrNoSpace):
			f.trouble.Report("apply", ownProblem(problem.DiskFull, "the disk is full: committed changes of the metadata wait for space"))
		case errors.Is(err, store.ErrDiverged) && len(f.node.Voters()) > 1:
			f.trouble.Report("apply", ownProblem(problem.MDSDiverged, "%v: copying them from another MDS", err))
			if err := f.pull(f.life, last); err != nil && f.life.Err() == nil {
				f.log.Warn("copying the metadata from another MDS", "err", err)
			}
		default:
			err = fmt.Errorf("change the metadata: %w", err)
			f.fail(err)
			return err
		}
		if !waits.Sleep(f.life, applyRetry) {
			return f.life.Err()
		}
	}
}

// applyOnce applies the entries that the file lacks. It returns store.ErrDiverged if the file has other changes at
// their indexes.
func (f fsm) applyOnce(entries []store.LogEntry, last uint64) error {
	mark, err := f.mark()
	if err == nil && last <= mark.Index {
		var strayed bool
		if strayed, err = f.fileDivergesFromLog(); err == nil && strayed {
			err = fmt.Errorf("%w: they have change %d, which the other MDS have taken back", store.ErrDiverged, mark.Index)
		}
	}
	if err != nil {
		return err
	}
	return f.view(func(s *store.State) error { return s.Apply(entries) })
}

// indexSnapshot is a raft snapshot. Raft snapshots are held in memory, where large metadata would not fit. So it has only the
// index that the metadata file must have reached, and a member that is behind copies the file from another.
type indexSnapshot struct{ index uint64 }

// Snapshot implements raft.FSM.
func (f fsm) Snapshot() (raft.FSMSnapshot, error) {
	if err := f.failure(); err != nil {
		return nil, err
	}
	mark, err := f.mark()
	return indexSnapshot{mark.Index}, err
}

// Persist implements raft.FSMSnapshot. The file has been durable since Apply.
func (c indexSnapshot) Persist(to raft.SnapshotSink) error {
	k, ok := to.(*sink)
	if !ok {
		return fmt.Errorf("%w: raft snapshot into a foreign sink", backend.ErrInvalid)
	}
	k.local = true
	_, err := k.Write(binary.BigEndian.AppendUint64(nil, c.index))
	return err
}

// Release implements raft.FSMSnapshot.
func (c indexSnapshot) Release() {}

// Restore implements raft.FSM.
func (f fsm) Restore(from io.ReadCloser) error {
	defer from.Close()
	var b [8]byte
	if _, err := io.ReadFull(from, b[:]); err != nil {
		return fmt.Errorf("%w: raft snapshot of the metadata: %w", backend.ErrInvalid, err)
	}
	index := binary.BigEndian.Uint64(b[:])
	have, err := f.mark()
	if err != nil {
		return err
	}
	if have.Index < index {
		f.log.Info("this MDS lacks entries that the others have dropped: it copies the metadata", "has", have.Index, "needs", index)
		if err := f.pull(f.life, index); err != nil {
			return err
		}
		fileCopied.Reached()
	}
	f.applied.Store(max(f.applied.Load(), f.snaps.pending()))
	return f.snaps.installed()
}
