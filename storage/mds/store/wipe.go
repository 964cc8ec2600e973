package store

import (
	"bytes"
	"errors"
	"fmt"
	"os"

	bolt "go.etcd.io/bbolt"
	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
)

// bbolt never changes a page in place, so the free pages of a file keep old values. These may be readable secrets of 0.5.0,
// or what a former store key has sealed.

// wipedKey is in the raft bucket, which is no part of the replicated state. It has the last Sealing.Wipe that was done.
var wipedKey = []byte("wiped")

// wipePages is how many pages one transaction of Wipe examines. Updates wait meanwhile.
const wipePages = 1024

// Wiper is a Store in a file.
type Wiper interface {
	// Wipe overwrites the free pages of the file, if Sealing.Wipe asks for that and it was not done yet. It returns
	// backend.ErrBusy if a View is in the way: the next call goes on. Calls must not overlap.
	Wipe() error
}

// Wipe implements Wiper.
func (s *State) Wipe() error { return s.file.Wipe() }

// Wipe implements Wiper.
func (s *boltFile) Wipe() error {
	sealing, done, err := s.wipeState()
	if err != nil || !sealing.Begun || done {
		return err
	}
	info, err := s.file.Stat()
	if err != nil {
		return diskError(err)
	}
	if s.wiping != sealing.Wipe {
		s.wiping, s.wiped = sealing.Wipe, 0
	}
	size := s.db.Info().PageSize
	for ; int64(s.wiped*size) < info.Size(); s.wiped += wipePages {
		last := min(s.wiped+wipePages, int(info.Size())/size)
		err := s.run(true, func(tx *bolt.Tx) error { return s.zeroFree(tx, s.wiped, last, size) })
		if !errors.Is(err, errNothingToCommit) {
			return err
		}
	}
	return s.run(true, func(tx *bolt.Tx) error { // the commit syncs the zeros before it counts
		b, err := tx.CreateBucketIfNotExists(raftBucket)
		if err != nil {
			return err
		}
		return b.Put(wipedKey, []byte(sealing.Wipe))
	})
}

// wipeState reports whether the file is known to have no readable secret.
func (s *boltFile) wipeState() (sealing Sealing, done bool, err error) {
	err = s.run(false, func(tx *bolt.Tx) (err error) {
		var wiped []byte
		if b := tx.Bucket(raftBucket); b != nil {
			wiped = b.Get(wipedKey)
		}
		sealing, err = GetSealing(&boltTxn{bucket: tx.Bucket(bucketName)})
		done = sealing.Begun && sealing.Wipe == string(wiped)
		return err
	})
	return sealing, done, err
}

// zeroFree overwrites the pages in [first, last) that tx does not use, and returns errNothingToCommit.
func (s *boltFile) zeroFree(tx *bolt.Tx, first, last, size int) error {
	// A View that has begun before the last commit may still read a free page. Those that begin now do not.
	if s.views.Load() > 0 {
		return fmt.Errorf("%w: the metadata are being read", backend.ErrBusy)
	}
	page, zeros := make([]byte, size), make([]byte, size)
	for id := first; id < last; id++ {
		use, err := tx.Page(id) // nil behind the last page that was ever used
		if err != nil {
			return diskError(err)
		}
		if use != nil && use.Type != "free" {
			continue
		}
		_, err = s.file.ReadAt(page, int64(id*size))
		if err == nil && !bytes.Equal(page, zeros) {
			_, err = s.file.WriteAt(zeros, int64(id*size))
		}
		if err != nil {
			return diskError(err)
		}
	}
	return errNothingToCommit
}

// closeDeleted closes the file. If it was deleted or replaced before it was wiped, all of it is overwritten.
func (s *boltFile) closeDeleted() error {
	var stat unix.Stat_t
	err := unix.Fstat(int(s.file.Fd()), &stat)
	if err != nil || stat.Nlink > 0 {
		return s.Close()
	}
	if _, done, _ := s.wipeState(); done {
		return s.Close()
	}
	fd, err := unix.FcntlInt(s.file.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err := errors.Join(err, s.Close()); err != nil {
		return err
	}
	deleted := os.NewFile(uintptr(fd), s.path)
	defer deleted.Close()
	zeros := make([]byte, 1<<20)
	for off := int64(0); err == nil && off < stat.Size; off += int64(len(zeros)) {
		_, err = deleted.WriteAt(zeros[:min(int64(len(zeros)), stat.Size-off)], off)
	}
	// An error must not fail the replacement: the file is gone either way.
	_ = deleted.Sync()
	return nil
}
