package store

import (
	"cmp"
	"math"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// ReleaseCopysets prepares some copysets for being dissolved. It returns the names of the volumes that still need their
// data, except those that are being purged. It abandons the copies that moves have begun there. It reads every segment.
func ReleaseCopysets(tx Txn, copysets map[backend.CopysetID]bool) (neededBy []string, err error) {
	isThere := func(c backend.ChunkRef) bool { return copysets[c.Copyset] }
	needs := map[backend.VolumeID]bool{}
	err = ScanSegments(tx, SegmentID{}, func(at SegmentID, chunks []backend.ChunkRef) (bool, error) {
		needs[at.Volume] = needs[at.Volume] || slices.ContainsFunc(chunks, isThere)
		return true, nil
	})
	if err != nil {
		return nil, err
	}
	var volumes []*Volume // in the order of their IDs, so a clone follows its source
	err = tx.Scan([]byte{keyVolume}, nil, func(_, value []byte) (bool, error) {
		v, err := decodeVolume(value)
		volumes = append(volumes, v)
		return true, err
	})
	if err != nil {
		return nil, err
	}
	for _, v := range volumes {
		if o := v.Origin; o != nil && o.Source != 0 && o.Source != backend.FromBackup {
			source, _, err := GetSnapshot(tx, o.Source)
			if err != nil {
				return nil, err
			}
			needs[v.ID] = needs[v.ID] || needs[source.ID]
		}
		if needs[v.ID] && v.State != VolumePurging {
			neededBy = append(neededBy, v.Name)
		}
		copies, err := CopiesOf(tx, v.ID, math.MaxInt)
		for _, c := range copies {
			if slices.ContainsFunc(c.Chunks, isThere) {
				err = cmp.Or(err, DiscardCopy(tx, c))
			}
		}
		if err != nil {
			return nil, err
		}
		spare, err := GetSpare(tx, v.ID)
		if spare.State == SpareFilling && slices.ContainsFunc(spare.Chunks, isThere) {
			err = PutSpare(tx, v.ID, Spare{Segment: spare.Segment, State: SpareAbandoned})
		}
		if err != nil {
			return nil, err
		}
	}
	return neededBy, nil
}
