package cluster

import (
	"errors"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// lostByChunk are the lost ranges of one volume.
type lostByChunk map[backend.ChunkID][]*backend.LostRange

// nameLost fills in the volume and offset of each lost range, so that a user can rewrite it.
func nameLost(tx store.Txn, infos []backend.CopysetInfo) error {
	var lists [][]backend.LostRange
	for i := range infos {
		for _, r := range infos[i].Replicas {
			lists = append(lists, r.Lost)
		}
	}
	return NameRanges(tx, lists...)
}

// NameRanges fills in the name of the volume, and the offset in it, for ranges of chunks.
func NameRanges(tx store.Txn, lists ...[]backend.LostRange) error {
	volumes := map[backend.VolumeID]lostByChunk{}
	for _, list := range lists {
		for i, l := range list {
			if volumes[l.Volume] == nil {
				volumes[l.Volume] = lostByChunk{}
			}
			volumes[l.Volume][l.Chunk] = append(volumes[l.Volume][l.Chunk], &list[i])
		}
	}
	for id, lost := range volumes {
		if err := lost.name(tx, id); err != nil && !errors.Is(err, backend.ErrNotFound) {
			return err
		}
	}
	return nil
}

// name fills in the ranges of one volume. It truncates each at the end of its stripe unit; the rest is shown once that
// part has been rewritten.
func (lost lostByChunk) name(tx store.Txn, id backend.VolumeID) error {
	v, err := store.GetVolume(tx, id)
	if err != nil || v == nil {
		return err
	}
	return store.ScanSegments(tx, store.SegmentID{Volume: id}, func(at store.SegmentID, chunks []backend.ChunkRef) (bool, error) {
		if at.Volume != id {
			return false, nil
		}
		for i, chunk := range chunks {
			for _, l := range lost[chunk.ID] {
				off, run := v.Geometry.Locate(at.Index, i, l.ChunkOff)
				l.Name, l.VolumeOff, l.Len = v.Name, off, min(l.Len, run)
			}
			delete(lost, chunk.ID)
		}
		return len(lost) > 0, nil
	})
}
