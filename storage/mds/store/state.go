package store

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"

	bolt "go.etcd.io/bbolt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

const (
	// maxChanges bounds the Changes of one Update, in bytes.
	maxChanges = 3 << 20
	// groupBytes is where a group ends, in bytes: what it changes goes into one entry.
	groupBytes = 512 << 10
	// spareBytes is reserved on the disk before anything is proposed, because committed changes must find room.
	spareBytes = 16 << 20
)

// ErrDiverged means that the state is not the one that an entry applies to.
var ErrDiverged = errors.New("the metadata differ from those that the group has agreed upon")

// State is the metadata file of one member of a raft group: the state after some entry of the
// group's log. It changes by Apply only.
type State struct {
	file *boltFile
	mark atomic.Pointer[Mark]
}

// Mark says how far a State has come.
type Mark struct {
	// Index and Term are those of the last entry with changes. Index 0 is a file that does not
	// belong to a group yet.
	Index, Term uint64
	// Hash is the XOR of the hashes of all key-value pairs, so it can be updated with each change.
	Hash uint64
}

var (
	raftBucket = []byte("raft")
	markKey    = []byte("mark")
)

const markSize = 24

// OpenState opens the file at path as OpenBolt does.
func OpenState(path string) (*State, error) {
	db, err := OpenBolt(path)
	if err != nil {
		return nil, err
	}
	s := &State{file: db.(*boltFile)}
	mark := new(Mark)
	err = s.file.run(false, func(tx *bolt.Tx) (err error) {
		if b := tx.Bucket(raftBucket); b != nil && b.Get(markKey) != nil {
			*mark, err = decodeMark(b.Get(markKey))
		}
		return err
	})
	if err != nil {
		return nil, errors.Join(openError(path, err), db.Close())
	}
	s.mark.Store(mark)
	return s, nil
}

func decodeMark(stored []byte) (Mark, error) {
	b, err := openValue(markKey, stored)
	if err != nil {
		return Mark{}, err
	}
	if len(b) != markSize {
		return Mark{}, fmt.Errorf("%w: mark of %d bytes", errDamaged, len(b))
	}
	be := binary.BigEndian
	return Mark{Index: be.Uint64(b), Term: be.Uint64(b[8:]), Hash: be.Uint64(b[16:])}, nil
}

func putMark(tx *bolt.Tx, m Mark) error {
	b, err := tx.CreateBucketIfNotExists(raftBucket)
	if err != nil {
		return err
	}
	var v []byte
	for _, n := range []uint64{m.Index, m.Term, m.Hash} {
		v = binary.BigEndian.AppendUint64(v, n)
	}
	return b.Put(markKey, sealValue(markKey, v))
}

// Mark returns how far the state has come.
func (s *State) Mark() Mark { return *s.mark.Load() }

// Empty reports whether the file holds no metadata at all.
func (s *State) Empty() (empty bool, err error) {
	err = s.file.run(false, func(tx *bolt.Tx) error {
		key, _ := tx.Bucket(bucketName).Cursor().First()
		empty = key == nil
		return nil
	})
	return empty, err
}

// Found makes the file the state after the first entry of a new group, whose only member has this uuid. The file must
// not belong to a group yet. Found returns backend.ErrInvalid for the metadata of one machine with chunks.
func (s *State) Found(uuid string) (founder Member, err error) {
	mark := Mark{Index: 1, Term: 1}
	err = s.file.run(true, func(tx *bolt.Tx) error {
		b := tx.Bucket(bucketName)
		all := &boltTxn{bucket: b, writable: true}
		if s.Mark().Index != 0 { // an earlier call succeeded, but the founder crashed before storing its identity
			members, err := Members(all)
			if err != nil || s.Mark().Index != mark.Index || len(members) != 1 {
				return errors.Join(err, fmt.Errorf("%w: the metadata are those of a group already", backend.ErrInvalid))
			}
			founder, mark = members[0], s.Mark()
			return errNothingToCommit
		}
		if err := claimForGroup(all); err != nil {
			return err
		}
		if founder, err = AddMember(all, uuid); err != nil {
			return err
		}
		err := b.ForEach(func(key, stored []byte) error {
			mark.Hash ^= pairHash(key, stored)
			return nil
		})
		if err != nil {
			return err
		}
		return putMark(tx, mark)
	})
	if errors.Is(err, errNothingToCommit) {
		return founder, nil
	}
	if err == nil {
		s.mark.Store(&mark)
	}
	return founder, err
}

// View is Store.View.
func (s *State) View(ctx context.Context, fn func(Txn) error) error { return s.file.View(ctx, fn) }

// Try runs the first n Updates of a group, as many as fit into one entry, and rolls them back. It returns their
// changes, or nil if there are none.
func (s *State) Try(group []*Pending) (changes Changes, n int, err error) {
	// Errors other than ErrNoSpace are ignored: some file systems cannot reserve space.
	if err = s.file.Preallocate(spareBytes); errors.Is(err, backend.ErrNoSpace) {
		err = s.file.Preallocate(spareBytes / 2) // this much may still be reserved from before a restart
	}
	if errors.Is(err, backend.ErrNoSpace) {
		return nil, 0, err
	}
	err = s.file.run(true, func(tx *bolt.Tx) error {
		b := tx.Bucket(bucketName)
		var old []keyValue
		for size := 0; n < len(group) && size < groupBytes; n++ {
			more, err := s.tryOne(b, group[n], &size)
			if err != nil {
				return err
			}
			old = append(old, more...)
		}
		changes = s.collect(b, old)
		return errNothingToCommit
	})
	if errors.Is(err, errNothingToCommit) {
		err = nil
	}
	return changes, n, err
}

// tryOne runs one function and adds the size of its changes.
func (s *State) tryOne(b *bolt.Bucket, m *Pending, size *int) ([]keyValue, error) {
	t := &boltTxn{bucket: b, writable: true}
	m.err = m.fn(t)
	if m.err == nil {
		mine := changesHead
		for _, kv := range t.old {
			mine += changeHead + len(kv.key) + len(b.Get(kv.key))
		}
		if mine <= maxChanges {
			*size += mine
			return t.old, nil
		}
		m.err = fmt.Errorf("%w: one change of the metadata of %d bytes: at most %d", backend.ErrInvalid, mine, maxChanges)
	}
	return nil, s.file.undo(t)
}

// collect returns what has changed in a bucket since it held the old values.
func (s *State) collect(b *bolt.Bucket, old []keyValue) Changes {
	if len(old) == 0 {
		return nil
	}
	changes, any := newChanges(s.Mark().Hash), false
	for _, kv := range earliest(old) {
		now := b.Get(kv.key)
		if bytes.Equal(now, kv.value) && (now == nil) == (kv.value == nil) {
			continue
		}
		changes, any = changes.add(kv.key, now), true
	}
	if !any {
		return nil
	}
	return changes
}

// LogEntry is an entry of the group's log.
type LogEntry struct {
	Index, Term uint64
	Changes     Changes
}

// Apply applies entries durably, all or none, and skips those that the state has already. It returns ErrDiverged if an
// entry is for another state. After backend.ErrNoSpace, nothing was changed.
func (s *State) Apply(entries []LogEntry) error {
	mark := s.Mark()
	entries = slices.DeleteFunc(slices.Clone(entries), func(e LogEntry) bool { return e.Index <= mark.Index })
	if len(entries) == 0 {
		return nil
	}
	err := s.file.run(true, func(tx *bolt.Tx) (err error) {
		b := tx.Bucket(bucketName)
		for _, e := range entries {
			if mark.Hash, err = e.Changes.apply(b, mark.Hash); err != nil {
				return fmt.Errorf("entry %d on the state of entry %d: %w", e.Index, mark.Index, err)
			}
			mark.Index, mark.Term = e.Index, e.Term
		}
		return putMark(tx, mark)
	})
	if err == nil {
		s.mark.Store(&mark)
	}
	return err
}

// WriteTo writes a consistent copy of the file. It returns backend.ErrChecksum if the file is damaged, so that a
// damaged copy never replaces a good one.
func (s *State) WriteTo(w io.Writer) (n int64, err error) {
	err = s.file.run(false, func(tx *bolt.Tx) error {
		if err := checkPages(tx); err != nil {
			return openError(s.file.path, err)
		}
		n, err = tx.WriteTo(w)
		return err
	})
	return n, err
}

// MoveTo renames the file, durably, over another one at path, which may be open.
func (s *State) MoveTo(path string) error {
	err := os.Rename(s.file.path, path)
	if err == nil {
		s.file.path = path
		err = disk.OS().SyncDir(filepath.Dir(path))
	}
	if err != nil {
		return fmt.Errorf("move the metadata file to %s: %w", path, diskError(err))
	}
	return nil
}

// Close waits for running transactions and closes the file.
func (s *State) Close() error { return s.file.closeDeleted() }

// Abandon takes the place of Close after a panic: bbolt panics on some kinds of damage, and may hold
// its locks then. The mapping stays, which takes address space only.
func (s *State) Abandon() error { return abandon(s.file.file) }
