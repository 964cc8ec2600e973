package store

import (
	"encoding/binary"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// uptime is for how long an MDS has served these metadata, in nanoseconds, as far as that was noted.
const uptime Counter = "cuptime"

// Uptime returns the stored uptime. Unlike the time of day, it never runs ahead of the time that has really passed.
func Uptime(tx Txn) (time.Duration, error) {
	ns, err := uptime.Last(tx)
	return time.Duration(ns), err
}

// NoteUptime stores the uptime, unless a later one is stored.
func NoteUptime(tx Txn, now time.Duration) error { return uptime.Skip(tx, uint64(now)) }

// RemovalUptime returns the uptime at which a volume went into the recycle bin. It is 0 if a program up to release 3
// has removed the volume. The uptime is the value of the volume's key in the bin, which those programs ignore.
func RemovalUptime(tx Txn, v *Volume) (time.Duration, error) {
	b, err := tx.Get(recycleKey(v.RecycledAt, v.ID))
	if len(b) != 8 {
		return 0, err
	}
	return time.Duration(binary.BigEndian.Uint64(b)), err
}

// PutRemovalUptime stores that uptime for a volume that is in the recycle bin.
func PutRemovalUptime(tx Txn, v *Volume, now time.Duration) error {
	if v.State == backend.VolumeActive {
		return nil
	}
	if err := NoteUptime(tx, now); err != nil {
		return err
	}
	return tx.Put(recycleKey(v.RecycledAt, v.ID), binary.BigEndian.AppendUint64(nil, uint64(now)))
}
