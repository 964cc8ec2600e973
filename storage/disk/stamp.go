package disk

import "os"

// Stamp is the offset of a tab at the end of a lock file of package disk. TakeLock puts all stamps into a new
// file and keeps them in an existing one. A release that does not know a stamp writes a space there whenever it takes the lock.
type Stamp int64

const (
	// ManifestStamp is known to the releases after e3a6921.
	ManifestStamp Stamp = 126
	// ShadowStamp is known to the releases after 0.5.0.
	ShadowStamp Stamp = 125
)

// IsIn reports that no release without the stamp has held the lock since the file was made or stamped.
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
