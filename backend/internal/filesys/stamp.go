package filesys

import "os"

// The stamp is a tab before the final newline of a lock file of package disk. disk.TakeLock puts it into a new
// file and keeps it in an existing one. Releases up to e3a6921 write a space there whenever they take the lock.
const stampOff = 126

// HasStamp reports that no such release has held the lock since the file was made or stamped.
func HasStamp(lock *os.File) bool {
	var b [1]byte
	n, _ := lock.ReadAt(b[:], stampOff)
	return n == 0 || b[0] != ' '
}

// Stamp stamps a lock file. The stamp is durable after the next sync of the file system.
func Stamp(lock *os.File) error {
	_, err := lock.WriteAt([]byte{'\t'}, stampOff)
	return err
}
