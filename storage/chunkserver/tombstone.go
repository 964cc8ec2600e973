package chunkserver

import (
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// A tombstone outlives a removed replica in its directory, and has copyset.Options.RemovedAt for the next one.
// It is an empty file with the position in its name, because a replica must be removable on a full disk.
const tombstoneFormat = "removed-%d-%d"

func tombstoneName(p backend.LogPosition) string {
	return fmt.Sprintf(tombstoneFormat, p.Term, p.Index)
}

// newestTombstone returns the highest position among the files of a copyset's directory, or zero.
func newestTombstone(names []string) (newest backend.LogPosition) {
	for _, name := range names {
		var p backend.LogPosition
		if _, err := fmt.Sscanf(name, tombstoneFormat, &p.Term, &p.Index); err == nil && name == tombstoneName(p) && newest.Before(p) {
			newest = p
		}
	}
	return newest
}

func (d *dataDir) readTombstone(id backend.CopysetID) (backend.LogPosition, error) {
	names, err := d.fs.ReadDir(d.copysetDir(id))
	return newestTombstone(names), disk.Error("list "+d.copysetDir(id), err)
}

// putTombstone makes a tombstone durable. An MDS of release 2 gives no position.
func (d *dataDir) putTombstone(id backend.CopysetID, p backend.LogPosition) error {
	if p == (backend.LogPosition{}) {
		return nil
	}
	return d.putEmptyFile(d.copysetDir(id), tombstoneName(p))
}

// dropTombstone removes the tombstone of a copyset that is founded again, as after a restore of old metadata. The new
// group's log might never reach its position.
func (d *dataDir) dropTombstone(id backend.CopysetID) error {
	p, err := d.readTombstone(id)
	if err != nil || p == (backend.LogPosition{}) {
		return err
	}
	path := d.copysetDir(id) + "/" + tombstoneName(p)
	return disk.Error("remove "+path, d.fs.Remove(path)) // the replica's record syncs the directory
}
