package cluster

import (
	"context"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// compare returns the progress of the metadata, and whether they lack a change that a chunkserver has seen. The
// progress is zero for a store without a raft group.
func (c *Cluster) compare(ctx context.Context, seen backend.Progress) (now backend.Progress, lacks bool, err error) {
	db, ok := c.db.(store.Leased)
	if !ok {
		return now, false, nil
	}
	index := db.Applied() // read first, so that it can be too low but never too high
	err = c.db.View(ctx, func(tx store.Txn) (err error) {
		if now, err = store.ProgressAt(tx, index); err == nil {
			lacks, err = store.Lacks(tx, index, seen)
		}
		return err
	})
	return now, lacks, err
}

// evidence is what a chunkserver knows of the metadata: how far they have come, and the newest chunk.
type evidence struct {
	backend.Progress
	chunk backend.ChunkID
	// follows is backend.Report.Follows.
	follows bool
}

func evidenceIn(r *backend.Report) evidence {
	e := evidence{Progress: r.Metadata, follows: r.Follows}
	for _, s := range r.Replicas {
		e.chunk = max(e.chunk, s.NewestChunk)
	}
	return e
}

// isOld reports whether the metadata are older than what a chunkserver knows. It also compares the newest chunk id,
// because a client may write to a new chunk before a heartbeat has told the chunkserver of that change.
func (c *Cluster) isOld(ctx context.Context, seen evidence) (old bool, now backend.Progress, err error) {
	now, lacks, err := c.compare(ctx, seen.Progress)
	if err != nil || now.History == "" {
		return false, now, err
	}
	var last uint64
	if seen.chunk != 0 {
		last, err = store.Read(ctx, c.db, store.ChunkIDs.Last)
	}
	return lacks || backend.ChunkID(last) < seen.chunk, now, err
}

// checkAge compares the metadata with what a chunkserver knows of them, and counts it as a witness if they agree. If it
// knows later changes, this MDS was started on an old copy. The MDS then behaves as after a restore, unless the MDS
// that made those changes is still running.
func (c *Cluster) checkAge(ctx context.Context, server backend.ServerID, seen evidence) error {
	var own backend.Progress
	err := c.beginHistoryIfOld(ctx, seen)
	if err == nil {
		own, _, err = c.compare(ctx, backend.Progress{})
	}
	// Two histories may have the same count of restores. A chunkserver follows only the first that it sees, so only one
	// of them gets a majority.
	if err == nil && (seen.History == "" || seen.History == own.History) {
		c.witnesses.heard(server, seen.chunk != 0, c.now())
	} else {
		c.witnesses.change(c.witnesses.expect)
	}
	return err
}

func (c *Cluster) beginHistoryIfOld(ctx context.Context, seen evidence) error {
	old, now, err := c.isOld(ctx, seen)
	if err != nil || !old {
		return err
	}
	if err := c.checkNoRival(ctx, now, seen); err != nil {
		return err
	}
	unlock, err := c.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	old, now, err = c.isOld(ctx, seen)
	if err != nil || !old {
		return err // another chunkserver's report has begun the new history meanwhile
	}
	c.log.Error("these metadata are an old copy: what was created since is lost, nothing is purged before `curve-nbd mds accept-restore`",
		"restores", now.Restores, "changes", now.Index, "chunkservers_know_restores", seen.Restores, "chunkservers_know_changes", seen.Index, "and_chunk", uint64(seen.chunk))
	if err := c.beginHistory(context.WithoutCancel(ctx), max(now.Restores, seen.Restores)+1, seen.chunk); err != nil {
		return fmt.Errorf("go on from an old copy of the metadata: %w", err)
	}
	return nil
}

// beginHistory begins a new history with the given count of restores. newest is the highest chunk id that is known to
// exist.
func (c *Cluster) beginHistory(ctx context.Context, restores uint64, newest backend.ChunkID) error {
	for from := backend.VolumeID(1); from != 0; {
		var next backend.VolumeID
		err := c.db.Update(ctx, func(tx store.Txn) (err error) {
			next, err = store.FenceVolumes(tx, from, restores)
			return err
		})
		if err != nil {
			return err
		}
		from = next
	}
	next := *c.stored.Load()
	err := c.db.Update(ctx, func(tx store.Txn) error {
		if err := store.SkipIDs(tx, restores, 0, c.now().UnixNano()); err != nil {
			return err
		}
		if err := store.ChunkIDs.Skip(tx, uint64(newest)); err != nil {
			return err
		}
		last, err := store.CopysetIDs.Last(tx)
		next.last = backend.CopysetID(last)
		return err
	})
	if err == nil {
		c.stored.Store(&next)
		c.witnesses.begin(c.now())
	}
	return err
}

// adopt stores the copysets that were created after the backup of the metadata. The voters that a copyset's leader
// reports become its peers.
func (c *Cluster) adopt(ctx context.Context, r *backend.Report) error {
	c.noteStrays(r)
	if len(c.stored.Load().unknown(r)) == 0 {
		return nil
	}
	unlock, err := c.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	restored, err := store.Read(ctx, c.db, store.GetRestored)
	found := c.stored.Load().unknown(r)
	if err != nil || restored == nil || len(found) == 0 {
		return err
	}
	c.log.Info("copysets found that are newer than the restored metadata", "copysets", len(found), "chunkserver", uint32(r.Server))
	return c.save(ctx, nil, found)
}

// unknown returns the copysets that the server leads and that are not stored.
func (t *topology) unknown(r *backend.Report) (found []store.Copyset) {
	for _, s := range r.Replicas {
		_, known := t.copyset(s.Copyset)
		if known || slices.Contains(t.dissolved, s.Copyset) || s.Leader != r.Server || s.State != backend.ReplicaOK || len(s.Learners) > 0 || len(s.Voters) == 0 || s.Copyset > t.last {
			continue
		}
		leader, _ := t.find(r.Server)
		found = append(found, store.Copyset{ID: s.Copyset, Peers: slices.Clone(s.Voters), Generation: 1, Started: true, Pool: leader.Pool})
	}
	return found
}
