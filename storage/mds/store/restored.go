package store

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"

	bolt "go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	restoredVersion = 1
	historyVersion  = 1
)

// Restored says that the metadata come from a backup, and that no operator has accepted the loss of what is newer.
// Nothing is purged meanwhile.
type Restored struct {
	// BackupAt is when the backup was made, and At when it was restored, in Unix nanoseconds. BackupAt is 0 if the MDS
	// has found out by itself that it runs on an old copy.
	BackupAt int64 `json:"backup_at"`
	At       int64 `json:"at"`
	// Chunks with ids above After and up to UpTo that are in no segment are newer than the backup.
	After backend.ChunkID `json:"after"`
	UpTo  backend.ChunkID `json:"up_to"`
	// Unknown volumes with ids above VolumesAfter and up to VolumesUpTo are newer than the backup too. Their opens may
	// resume.
	VolumesAfter backend.VolumeID `json:"volumes_after,omitempty"`
	VolumesUpTo  backend.VolumeID `json:"volumes_up_to,omitempty"`
}

// GetRestored returns what is known of a restore, nil if there was none or it was accepted.
func GetRestored(tx Txn) (*Restored, error) {
	return getJSON[*Restored](tx, keyRestored, restoredVersion, "restore")
}

// PutRestored stores it; nil means that the restore is accepted.
func PutRestored(tx Txn, r *Restored) error {
	if r == nil {
		return tx.Delete([]byte(keyRestored))
	}
	return putJSON(tx, []byte(keyRestored), restoredVersion, r)
}

// How many ids a restore skips for each history that it abandons. It is unknown how many were issued after the backup,
// so these are far more than a cluster uses in a day. Fewer ids of servers and copysets are skipped, because people
// read them, but a growing cluster may create all its copysets in one day.
const (
	skippedIDs      = 1 << 20
	skippedOpens    = 1 << 32
	skippedChunks   = 1 << 32
	skippedServers  = 1000
	skippedCopysets = 20000
)

var skippedByRestore = map[Counter]uint64{
	VolumeIDs: skippedIDs, DirectoryIDs: skippedIDs, RecordVersions: skippedIDs,
	SessionIDs: skippedOpens, ChunkIDs: skippedChunks,
	ServerIDs: skippedServers, CopysetIDs: skippedCopysets, MemberIDs: skippedServers,
}

// Renew turns a copy of a group's metadata into restored metadata, from which Found can start a new group. backupAt is
// when the copy was made, and now the present time, in Unix nanoseconds.
func (s *State) Renew(backupAt, now int64) error {
	err := s.file.run(true, func(tx *bolt.Tx) error {
		all := &boltTxn{bucket: tx.Bucket(bucketName), writable: true}
		of, err := getHistory(all)
		if err != nil {
			return err
		}
		next := of.Restores + 1
		for from := backend.VolumeID(1); from != 0; {
			if from, err = FenceVolumes(all, from, next); err != nil {
				return err
			}
		}
		if err := SkipIDs(all, next, backupAt, now); err != nil {
			return err
		}
		members, err := Members(all)
		if err != nil {
			return err
		}
		for _, m := range members {
			if err := RemoveMember(all, m.ID); err != nil {
				return err
			}
		}
		if err := all.Delete([]byte(keyWriters)); err != nil { // the new group numbers its changes from the start
			return err
		}
		if err := tx.DeleteBucket(raftBucket); err != nil && !errors.Is(err, berrors.ErrBucketNotFound) {
			return err
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("prepare restored metadata: %w", err)
	}
	s.mark.Store(new(Mark))
	return nil
}

// SkipIDs begins a new history with the given count of restores. It skips all ids that may have been issued since the
// backup, drops the tasks, and stores Restored. Call FenceVolumes first.
func SkipIDs(tx Txn, restores uint64, backupAt, now int64) error {
	r := &Restored{BackupAt: backupAt, At: now}
	before, err := GetRestored(tx) // not nil if the backup was made before an earlier restore was accepted
	if err != nil {
		return err
	}
	left, err := leftBehind(tx, restores)
	if err != nil {
		return err
	}
	for counter, n := range skippedByRestore {
		last, err := counter.Last(tx)
		if err != nil {
			return err
		}
		n *= left
		if counter == ChunkIDs {
			r.After, r.UpTo = backend.ChunkID(last), backend.ChunkID(last+n)
		}
		if counter == VolumeIDs {
			r.VolumesAfter, r.VolumesUpTo = backend.VolumeID(last), backend.VolumeID(last+n)
		}
		if err := counter.Skip(tx, last+n); err != nil {
			return err
		}
	}
	if before != nil {
		r.After, r.BackupAt = before.After, cmp.Or(backupAt, before.BackupAt)
		r.VolumesAfter = before.VolumesAfter
	}
	if err := SkippedChunkIDs.Skip(tx, uint64(r.UpTo)); err != nil {
		return err
	}
	if err := beginHistory(tx, restores); err != nil {
		return err
	}
	if err := dropTasks(tx); err != nil {
		return err
	}
	return PutRestored(tx, r)
}

// dropTasks deletes backend.TaskRecords.
func dropTasks(tx Txn) error {
	var tasks []backend.Record
	err := ScanRecords(tx, backend.TaskRecords, "", 0, func(r backend.Record) bool {
		tasks = append(tasks, r)
		return true
	})
	for i := 0; i < len(tasks) && err == nil; i++ {
		err = ReplaceRecord(tx, tasks[i], nil)
	}
	return err
}

// fencedAtOnce is how many volumes FenceVolumes changes: few enough for one entry of the log.
const fencedAtOnce = 500

// FenceVolumes raises the Floor of a batch of volumes, starting at from, so that their next opens fence all opens that
// the metadata lack. Until then, the last of those opens may resume. It returns the start of the next batch, or 0 at
// the end.
func FenceVolumes(tx Txn, from backend.VolumeID, restores uint64) (next backend.VolumeID, err error) {
	left, err := leftBehind(tx, restores)
	if err != nil {
		return 0, err
	}
	sessions, err := SessionIDs.Last(tx) // each term's epochs begin above its first session id
	if err != nil {
		return 0, err
	}
	var volumes []*Volume
	err = tx.Scan([]byte{keyVolume}, volumeKey(from), func(_, value []byte) (bool, error) {
		v, err := decodeVolume(value)
		if err != nil {
			return false, err
		}
		if len(volumes) == fencedAtOnce {
			next = v.ID
			return false, nil
		}
		volumes = append(volumes, v)
		return true, nil
	})
	if err != nil {
		return 0, err
	}
	for _, v := range volumes {
		v.Floor = max(v.Floor, v.Epoch, backend.Epoch(sessions)) + backend.Epoch(skippedOpens*left)
		v.Unclosed = true
		if v.State == backend.VolumeActive {
			v.Restored = true
			if v.Lease == nil || v.Lease.Background {
				v.Lease = NewLease(unknownOwner)
			}
		}
		err := ChangeStanding(tx, v.ID, func(s *Standing) { s.Resumed, s.Held = false, v.State == backend.VolumeRecycled })
		if err := errors.Join(err, PutVolume(tx, v)); err != nil {
			return 0, err
		}
	}
	return next, nil
}

// history identifies a sequence of changes without a restore in it: see backend.Progress.
type history struct {
	ID       string `json:"id"`
	Restores uint64 `json:"restores,omitempty"`
}

// getHistory returns a zero history for metadata that have no group.
func getHistory(tx Txn) (h history, err error) {
	return getJSON[history](tx, keyHistory, historyVersion, "history")
}

func ensureHistory(tx Txn) error {
	if h, err := getHistory(tx); err != nil || h.ID != "" {
		return err
	}
	return beginHistory(tx, 0)
}

func beginHistory(tx Txn, restores uint64) error {
	return putJSON(tx, []byte(keyHistory), historyVersion, history{ID: rand.Text(), Restores: restores})
}

// maxLeftBehind keeps a wrong count of restores from using up the ids.
const maxLeftBehind = 1000

// leftBehind returns how many histories may have issued ids that these metadata do not know, if the next history has
// the given count of restores.
func leftBehind(tx Txn, restores uint64) (uint64, error) {
	h, err := getHistory(tx)
	if err == nil && (restores <= h.Restores || restores-h.Restores > maxLeftBehind) {
		err = fmt.Errorf("%w: restore %d of metadata that were restored %d times", backend.ErrInvalid, restores, h.Restores)
	}
	return restores - h.Restores, err
}
