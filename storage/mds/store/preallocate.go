package store

import (
	"fmt"
	"syscall"

	bolt "go.etcd.io/bbolt"
)

// keepSize is FALLOC_FL_KEEP_SIZE: only bbolt may change the file's size.
const keepSize = 1

// Preallocate implements Preallocator. bbolt grows its file with a hole, whose pages get
// disk space when they are first written. Every Update takes new pages before it frees old
// ones, and none are freed while a View runs.
func (s *boltFile) Preallocate(bytes int64) error {
	return s.run(false, func(tx *bolt.Tx) error { // a transaction keeps the file open
		used := tx.Size()
		if used+bytes/2 <= s.preallocated.Load() {
			return nil
		}
		err := syscall.EINTR
		for err == syscall.EINTR {
			err, _ = syscall.Fallocate(int(s.file.Fd()), keepSize, 0, used+bytes).(syscall.Errno)
		}
		if err != 0 {
			return fmt.Errorf("space for metadata file %s: %w", s.path, diskError(err))
		}
		s.preallocated.Store(used + bytes)
		return nil
	})
}
