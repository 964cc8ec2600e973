package disk

import "os"

// Stamp detects that an older release has used a data directory, and so may have outdated a file that it does not know.
// A stamp is a tab near the end of the lock file, and its value is the tab's offset. TakeLock puts all stamps into a
// new file, and keeps those of an existing one. A release that does not know a stamp overwrites it with a space
// whenever it takes the lock.
type Stamp int64

const (
	// ManifestStamp is known to the releases after 0.2.0.
	ManifestStamp Stamp = 126
	// ShadowStamp is known to the releases after 0.5.0.
	ShadowStamp Stamp = 125
)

// IsIn reports whether the stamp is intact: no release that does not know it has held the lock since the file was
// created or stamped.
func (s Stamp) IsIn(lock *os.File) bool {
	var b [1]byte
	n, _ := lock.ReadAt(b[:], int64(s))
	return n == 0 || b[0] != ' '
}

// Put stamps a lock file. The stamp is durable after the next sync of the file system.
func (s Stamp) Put(lock *os.File) error {
	_, err := lock.WriteAt([]byte{'\t'}, int64(s))
	return err
}
