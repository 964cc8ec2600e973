package mds

import (
	"errors"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// account is one volume's part of an inventory: what the restored metadata say about the volume, how the copysets
// differ from that, and what follows from the differences.
type account struct {
	id backend.VolumeID
	// volume is nil if the metadata do not know the volume.
	volume    *store.Volume
	standing  store.Standing
	snapshots []store.Snapshot
	spare     store.Spare
	// oldest has, for each copyset of the volume, the store.Birth of its oldest segment there.
	oldest map[backend.CopysetID]backend.ChunkID
	// firstChunks has the first chunk of each segment.
	firstChunks map[backend.SegmentIndex]backend.ChunkRef
	// births has the store.Birth of each segment.
	births map[backend.SegmentIndex]backend.ChunkID

	// unplaced chunks exist on a copyset, but are in no segment. They are sorted by id. A chunk does not know its
	// offset, so they may belong to any unallocated segment. garbage has the chunks that provably nobody needs: they
	// are fenced, their volume was deleted, or they are an unfinished copy of a move.
	unplaced, garbage []backend.ChunkRef
	// newerSnapshots has the versions that a copyset keeps as snapshots, but that are no ready snapshot in the
	// metadata.
	newerSnapshots map[uint32]bool
	// newestVersion is the highest version that a copyset has heard of.
	newestVersion uint32
	// fenced lists the segments whose chunks refuse all IO.
	fenced []backend.SegmentIndex
	// purged says that a copyset has deleted the volume. orphaned says that the source of this clone was deleted.
	purged, orphaned bool
	// shrunk says that the volume was purged, and that only the snapshots of its clones are left.
	shrunk bool
	// stranded says that the source of this clone exists, but has moved to chunks that the metadata do not know.
	stranded bool
	// deletedSnapshots are those that users still see, although their data is gone.
	deletedSnapshots []backend.VolumeInfo
}

func (a *account) read(tx store.Txn, v *store.Volume) error {
	var errs [3]error
	a.volume = v
	a.standing, errs[0] = store.GetStanding(tx, v.ID)
	a.snapshots, errs[1] = store.SnapshotsOf(tx, v.ID)
	a.spare, errs[2] = store.GetSpare(tx, v.ID)
	return errors.Join(errs[:]...)
}

// name is "" for a volume that the metadata do not know.
func (a *account) name() string {
	if a.volume == nil {
		return ""
	}
	return a.volume.Name
}

// knownOn returns the ids whose deletion this copyset can report: the snapshots in which it took part, and the volume
// itself, which may have got chunks there after the backup.
func (a *account) knownOn(copyset backend.CopysetID) []backend.VolumeID {
	ids := []backend.VolumeID{a.id}
	for _, s := range a.snapshots {
		if oldest, there := a.oldest[copyset]; there && s.Ready() && oldest <= s.LastChunk {
			ids = append(ids, a.id.At(s.Version))
		}
	}
	return ids
}

// unknownSnapshots returns the ids, up to a version, of the snapshots that may have been finished after the backup. It
// adds removed snapshots that still count clones, because only their deletion on the copysets shows that the clones
// were flattened.
func (a *account) unknownSnapshots(upTo uint32) (ids []backend.VolumeID) {
	if a.volume == nil {
		return nil
	}
	for _, s := range a.snapshots {
		if (s.Creating && !s.Removed || s.Removed && s.Clones > 0) && s.Version <= upTo {
			ids = append(ids, a.id.At(s.Version))
		}
	}
	for version := max(a.volume.Version, 1); version <= min(upTo, backend.MaxVersion); version++ {
		ids = append(ids, a.id.At(version))
	}
	return ids
}

// conclude derives the state of the account from deleted, the set of deleted volumes and snapshots. It adds to deleted
// the snapshots that went with a deleted volume or source, and to moved the snapshots that cannot be read. It must be
// called for a source before its clones.
func (a *account) conclude(deleted, moved map[backend.VolumeID]bool) {
	a.purged = deleted[a.id]
	if a.purged {
		a.garbage, a.unplaced, a.newerSnapshots, a.fenced = append(a.garbage, a.unplaced...), nil, nil, nil
	}
	if a.volume == nil {
		return
	}
	a.orphaned = !a.purged && deleted[a.volume.Info().Source]
	a.stranded = moved[a.volume.Info().Source]
	for _, s := range a.snapshots {
		info := s.Info(a.volume)
		if a.purged || deleted[info.Source] || !s.Ready() && !a.newerSnapshots[s.Version] {
			deleted[info.ID] = true
		}
		shows := func(index backend.SegmentIndex) bool { return a.births[index] <= s.LastChunk }
		moved[info.ID] = !deleted[info.ID] && (moved[info.Source] || !s.Ready() || slices.ContainsFunc(a.fenced, shows))
		if s.Removed {
			delete(a.newerSnapshots, s.Version)
		}
		if deleted[info.ID] && !a.purged && s.Named() {
			a.deletedSnapshots = append(a.deletedSnapshots, info)
		}
	}
}

// exists reports whether the metadata know the volume, and nobody has begun to purge it.
func (a *account) exists() bool {
	return a.volume != nil && !a.purged && !a.shrunk && a.volume.State != store.VolumePurging
}

// isLost reports whether data that the volume had at the backup is no longer where the metadata have it.
//
// A source is deleted only after its clones were flattened or purged. So an orphaned clone is complete if all its
// chunks are in its segments. If it has no segment, nothing shows whether it was flattened or purged, and it counts as
// lost.
func (a *account) isLost() bool {
	lostWithSource := a.orphaned && (len(a.unplaced) > 0 || len(a.firstChunks) == 0)
	return a.exists() && (a.standing.Lost || a.stranded || len(a.fenced) > 0 || lostWithSource)
}

// isPartial reports whether a segment that the metadata lack may hold data. An owner that has resumed its open has
// handed back all segments. That proves nothing if there are no segments, because then no copyset has confirmed that it
// was the last owner.
func (a *account) isPartial() bool {
	if a.standing.Resumed && len(a.firstChunks) > 0 {
		return false
	}
	return a.isLost() || a.exists() && len(a.unplaced) > 0
}

// isIncomplete reports whether some reads of the volume fail.
func (a *account) isIncomplete() bool { return a.isPartial() || a.isLost() || a.exists() && a.orphaned }

// needsOperator reports whether accepting the restore would destroy or give up data that somebody may need.
func (a *account) needsOperator() bool {
	return len(a.unplaced) > 0 || len(a.newerSnapshots) > 0 || a.isLost() && !a.standing.GivenUp
}

// obsolete returns the records of the volume and its snapshots that refer to deleted data.
func (a *account) obsolete() (found []backend.ObsoleteRecord) {
	note := func(id backend.VolumeID, name string, fate backend.Fate) {
		found = append(found, backend.ObsoleteRecord{Volume: id, Name: name, Fate: fate})
	}
	switch {
	case a.volume == nil || a.volume.State == store.VolumePurging:
	case a.purged, a.shrunk:
		note(a.id, a.name(), backend.FateDeleted)
	case len(a.fenced) > 0:
		note(a.id, a.name(), backend.FateMoved)
	case a.orphaned:
		note(a.id, a.name(), backend.FateFlattened)
	}
	for _, s := range a.deletedSnapshots {
		note(s.ID, s.Name, backend.FateDeleted)
	}
	return found
}
