package chunkserver

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// removingName is an empty file that stands for hostedRecord.Removing where there is no space for that.
const removingName = "removing"

// remove removes a replica with its log and votes, and with its chunks if chunks is set. It leaves a tombstone with the
// position at.
//
// Unless until is zero, it refuses once that time has passed: by then another MDS may want the replica, which must not
// have forgotten its votes. The deadline is checked after the links are closed, so the replica cannot vote in between.
func (m *replicaManager) remove(ctx context.Context, id backend.CopysetID, at backend.LogPosition, chunks bool, until time.Time) error {
	awaitClosed := m.beginClose(id)
	defer awaitClosed()
	if !m.space.full.Load() { // else the replica may wait for the log, and the log for the space of its chunks
		awaitClosed()
	}
	if !until.IsZero() && !time.Now().Before(until) {
		// It stays shut: the next instruction finds it closed, and is in time.
		err := fmt.Errorf("%w: the instruction to remove %v came too late", backend.ErrBusy, id)
		m.hosts.set(id, err)
		return err
	}
	if err := m.dir.putTombstone(id, at); err != nil {
		return err
	}
	var doomed []backend.ChunkID
	if chunks {
		doomed = m.hosts.chunksLeft(id)
	}
	if err := m.dir.markRemoving(id, doomed); err != nil {
		return err
	}
	if chunks {
		for range 2 { // twice, because the replica may create chunks until it is closed
			if err := m.store.Delete(ctx, 0, chunkRefs(id, m.hosts.chunksLeft(id))); err != nil {
				return err
			}
			awaitClosed()
		}
	}
	awaitClosed()
	m.leaders.forget(id)
	return m.finishRemoval(id)
}

// beginClose takes a replica out of service and off its links, if it runs. wait returns when it is closed.
func (m *replicaManager) beginClose(id backend.CopysetID) (wait func()) {
	var closing sync.WaitGroup
	if r := m.replicas.get(id); r != nil {
		m.replicas.set(id, nil)
		m.hosts.leaveChunks(id, r.ChunkIDs())
		closing.Go(func() {
			if err := r.Close(); err != nil {
				m.log.Warn("cannot close a replica", "copyset", uint32(id), "err", err)
			}
			m.hosts.leaveChunks(id, r.ChunkIDs())
		})
		if link := m.hosts.link(id); link != nil {
			_ = link.Close() // never fails
		}
	}
	return closing.Wait
}

// markRemoving keeps a replica from being opened again, also on a disk without a free block. If there
// is space to note them, the next start deletes what is left of chunks.
func (d *dataDir) markRemoving(id backend.CopysetID, chunks []backend.ChunkID) error {
	const fit = maxRecord / 32
	chunks = chunks[max(0, len(chunks)-fit):] // the first ones are deleted first
	dir := d.copysetDir(id)
	err := putRecord(d.fs, dir, hostedName, hostedRecord{Copyset: id, Removing: true, Chunks: chunks})
	if !errors.Is(err, backend.ErrNoSpace) {
		return err
	}
	return d.putEmptyFile(dir, removingName)
}

// putEmptyFile makes an empty file durable, unless it is there already. That needs no free block.
func (d *dataDir) putEmptyFile(dir, name string) error {
	f, err := d.fs.Create(dir + "/" + name)
	if err == nil {
		err = f.Close()
	} else if _, missing := d.fs.Allocated(dir + "/" + name); missing == nil {
		err = nil
	}
	if err == nil {
		err = d.fs.SyncDir(dir)
	}
	return disk.Error("mark "+dir, err)
}

// hasRemovingFile says whether the file removingName is there.
func (d *dataDir) hasRemovingFile(id backend.CopysetID) bool {
	_, err := d.fs.Allocated(d.copysetDir(id) + "/" + removingName)
	return err == nil
}

// finishRemoval removes what is left of a replica, the marks of its removal last.
func (m *replicaManager) finishRemoval(id backend.CopysetID) error {
	if err := m.raftLog.Group(id).Delete(); err != nil {
		return fmt.Errorf("delete the log of %v: %w", id, err)
	}
	dir := m.dir.copysetDir(id)
	names, err := m.fs.ReadDir(dir)
	if err != nil {
		return disk.Error("list "+dir, err)
	}
	kept, tombstone := recordVersions(names, hostedName), tombstoneName(newestTombstone(names))
	for _, name := range names {
		if name == removingName || name == tombstone || slices.ContainsFunc(kept, func(n uint64) bool { return recordPath(dir, hostedName, n) == dir+"/"+name }) {
			continue
		}
		if err := m.fs.Remove(dir + "/" + name); err != nil && !disk.NotExist(err) {
			return disk.Error("remove "+dir+"/"+name, err)
		}
	}
	if err := m.fs.SyncDir(dir); err != nil {
		return disk.Error("sync "+dir, err)
	}
	if err := dropRecord(m.fs, dir, hostedName); err != nil {
		return err
	}
	if m.dir.hasRemovingFile(id) {
		if err := errors.Join(m.fs.Remove(dir+"/"+removingName), m.fs.SyncDir(dir)); err != nil {
			return disk.Error("remove "+dir+"/"+removingName, err)
		}
	}
	m.hosts.remove(id)
	m.log.Info("replica removed", "copyset", uint32(id))
	return nil
}

func chunkRefs(id backend.CopysetID, chunks []backend.ChunkID) []backend.ChunkRef {
	return each.Map(chunks, func(c backend.ChunkID) backend.ChunkRef { return backend.ChunkRef{ID: c, Copyset: id} })
}
