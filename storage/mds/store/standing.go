package store

import (
	"encoding/binary"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const standingVersion = 1

// Standing is what a restore of the metadata has left in doubt about a volume. It is a record of its own, because
// older releases refuse a volume record with a field that they do not know, and ignore other keys.
type Standing struct {
	Volume backend.VolumeID `json:"volume"`
	// Resumed says that the volume's owner from before the restore has handed back all segments.
	Resumed bool `json:"resumed,omitempty"`
	// IncompleteSince is when the MDS found that some reads of the volume must fail. It is zero if none must.
	IncompleteSince time.Time `json:"incomplete_since,omitzero"`
	// Lost says that data from before the backup is not where the metadata had it. The volume's unallocated segments
	// are then unreadable for good. GivenUp says that an operator has accepted that.
	Lost    bool `json:"lost,omitempty"`
	GivenUp bool `json:"given_up,omitempty"`
	// Held says that the backup has the volume in the recycle bin. It may have been recovered since, so it does not expire.
	Held bool `json:"held,omitempty"`
}

func standingKey(id backend.VolumeID) []byte {
	return binary.BigEndian.AppendUint64([]byte{keyStanding}, uint64(id))
}

// GetStanding returns the standing of a volume. Only its Volume is set if nothing is in doubt.
func GetStanding(tx Txn, id backend.VolumeID) (Standing, error) {
	s, err := getJSON[Standing](tx, string(standingKey(id)), standingVersion, "standing")
	s.Volume = id
	return s, err
}

// ChangeStanding changes the standing of a volume. The record is deleted when nothing is left in doubt.
func ChangeStanding(tx Txn, id backend.VolumeID, change func(*Standing)) error {
	before, err := GetStanding(tx, id)
	if err != nil {
		return err
	}
	after := before
	change(&after)
	switch after {
	case before:
		return nil
	case Standing{Volume: id}:
		return tx.Delete(standingKey(id))
	}
	return putJSON(tx, standingKey(id), standingVersion, after)
}

// Standings returns all stored standings, by volume. An older release may have purged the volumes of some.
func Standings(tx Txn) ([]Standing, error) {
	return scanAll(tx, []byte{keyStanding}, func(b []byte) (s Standing, err error) {
		err = decodeJSON(b, standingVersion, maxTopologyRecord, "standing", &s)
		return s, err
	})
}
