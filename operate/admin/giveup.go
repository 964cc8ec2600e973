package admin

import (
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// VolumesToGiveUp resolves the names or ids that an operator has given, among the volumes that a restore of the
// metadata keeps. After the restore is accepted, these are the volumes that it holds in the recycle bin.
func VolumesToGiveUp(r backend.Restore, names []string) (ids []backend.VolumeID, err error) {
	listed := map[backend.VolumeID]string{}
	for _, n := range r.Newer {
		listed[n.Volume] = n.Name
	}
	kept := r.Kept
	if r.At.IsZero() { // Giving up the newer data of a held volume must not remove the whole volume.
		kept = r.Held
	}
	for _, k := range kept {
		listed[k.Volume] = k.Name
	}
	for _, name := range names {
		var found []backend.VolumeID
		for id, has := range listed {
			if name != "" && name == has || name == fmt.Sprint(uint64(id)) {
				found = append(found, id)
			}
		}
		switch {
		case len(found) == 0:
			return nil, fmt.Errorf("%w: nothing is kept of %.80q, so nothing was given up: name only volumes that are listed", backend.ErrNotFound, name)
		case len(found) > 1:
			return nil, fmt.Errorf("%w: %.80q stands for %d of the listed volumes, so nothing was given up: use the ID", backend.ErrInvalid, name, len(found))
		}
		ids = append(ids, found[0])
	}
	return ids, nil
}
