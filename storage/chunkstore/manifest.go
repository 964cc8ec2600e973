package chunkstore

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// manifest is the durable list of the chunk files that must exist: see Options.Manifest. Until it is opened, it
// lists nothing.
//
// The manifest may lag behind the directory, but never lists a file that a crash could remove. So a file is listed only
// after it is durable, which needs no sync of the manifest, and it is durably unlisted before it is removed. Slots are
// overwritten in place, so a removal needs no free space. A manifest that cannot be written is deleted, and the next
// start rebuilds it from the directory.
type manifest struct {
	fs   disk.FS
	path string
	log  *slog.Logger

	// checking guards missing, the listed files that Open did not find. Lock it before mu.
	checking sync.Mutex
	missing  []backend.ChunkID

	// syncing is held to sync, close or remove the file. Lock it before mu.
	syncing sync.Mutex

	mu   sync.Mutex // guards all below; never held during a sync
	file disk.File  // nil if the manifest is read-only, was deleted after an error, or is closed
	// listed has the slot and the age of each listed file.
	listed map[backend.ChunkID]listing
	// free has the numbers of the unused slots. slots is the number of all slots, including the header.
	free  []uint32
	slots uint32
	// changes counts the writes to the file. removed is its value after the last removal, and synced its value at the
	// last successful sync. Invariant: removed <= changes and synced <= changes.
	changes, removed, synced uint64
	// broken is the error of a failed removal or sync, after which the file may list chunks that it should not.
	broken error
}

type listing struct {
	age  uint64
	slot uint32
}

func newManifest(fsys disk.FS, name string, log *slog.Logger) *manifest {
	return &manifest{fs: fsys, path: name, log: log, listed: map[backend.ChunkID]listing{}, slots: 1}
}

// open reads the manifest. If the file is missing or damaged, it starts an empty one, unless readOnly is set.
func (m *manifest) open(readOnly bool) error {
	f, err := disk.OpenStored(m.fs, m.path)
	if err == nil {
		if err = m.read(f); err == nil && !readOnly {
			m.file = f
			return nil
		}
		_ = f.Close() // nothing was written
	}
	switch {
	case errors.Is(err, backend.ErrNotSupported):
		return fmt.Errorf("chunk manifest %s: %w", m.path, err)
	case errors.Is(err, backend.ErrChecksum):
		m.log.Warn("the chunk manifest is damaged: chunk files that are missing now cannot be noticed", "path", m.path, "err", err)
	case err != nil && !disk.NotExist(err):
		return disk.Error("read the chunk manifest "+m.path+" (remove it to have a new one made)", err)
	}
	if readOnly {
		return nil
	}
	clear(m.listed)
	m.free, m.slots = nil, 1
	if err := m.removeFile(); err != nil {
		return err
	}
	m.create()
	return nil
}

// read reads all slots. A damaged slot counts as free.
func (m *manifest) read(f io.ReaderAt) error {
	buf := make([]byte, 64<<10)
	damaged := 0
	for at, end := uint32(0), false; !end; {
		n, err := f.ReadAt(buf, int64(at)*slotSize)
		end = err == io.EOF
		if err != nil && !end {
			return err
		}
		if at == 0 && n < slotSize {
			return slot{}.checkHeader()
		}
		for b := buf[:n]; len(b) >= slotSize; b, at = b[slotSize:], at+1 {
			one := slot(b)
			id, age, ok := one.decode()
			_, twice := m.listed[backend.ChunkID(id)]
			switch {
			case at == 0:
				if err := one.checkHeader(); err != nil {
					return err
				}
			case at >= maxSlots || ok && twice:
				return fmt.Errorf("%w: slot %d is beyond the limit, or lists a file again", backend.ErrChecksum, at)
			case ok:
				m.listed[backend.ChunkID(id)] = listing{age, at}
			default:
				if one != (slot{}) {
					damaged++
				}
				m.free = append(m.free, at)
			}
			m.slots = at + 1
		}
	}
	if damaged > 0 {
		m.log.Warn("entries of the chunk manifest are damaged: their files could be missing unnoticed", "path", m.path, "entries", damaged)
	}
	return nil
}

// create begins an empty manifest. A store that has no space for it works without one until its next start.
func (m *manifest) create() {
	f, err := m.fs.Create(m.path)
	if err == nil {
		header := manifestHeader()
		if _, err = f.WriteAt(header[:], 0); err == nil {
			err = errors.Join(f.SyncData(), m.fs.SyncDir(path.Dir(m.path)))
		}
		if err == nil {
			m.file = f
			return
		}
		_ = f.Close() // it lists nothing
	}
	m.log.Warn("cannot make the chunk manifest: missing chunk files are not noticed until the next start", "path", m.path, "err", err)
}

func (m *manifest) removeFile() error {
	err := m.fs.Remove(m.path)
	if err == nil || disk.NotExist(err) {
		err = m.fs.SyncDir(path.Dir(m.path))
	}
	return disk.Error("remove the chunk manifest "+m.path, err)
}

// add lists a file, or raises its age. The file's name and age must be durable already. If there is no space for the
// entry, the next call or the next start tries again.
func (m *manifest) add(id backend.ChunkID, age uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	l, known := m.listed[id]
	upToDate := known && l.age >= age
	noSlot := !known && len(m.free) == 0 && m.slots == maxSlots
	if m.file == nil || m.broken != nil || upToDate || noSlot {
		return
	}
	switch n := len(m.free); {
	case known:
	case n > 0:
		l.slot, m.free = m.free[n-1], m.free[:n-1]
	default:
		l.slot = m.slots
		m.slots++
	}
	// After an error the slot may have its old or its new content, so it stays assigned to this file.
	if m.write(l.slot, encodeSlot(uint64(id), age)) == nil {
		l.age = age
	}
	m.listed[id] = l
}

// write changes one slot. Caller holds mu.
func (m *manifest) write(at uint32, content slot) error {
	m.changes++
	_, err := m.file.WriteAt(content[:], int64(at)*slotSize)
	return err
}

// remove durably unlists files. Concurrent calls share a sync. If the manifest cannot be written, remove deletes it,
// because chunks must be removable on a full disk.
func (m *manifest) remove(ids ...backend.ChunkID) error {
	m.mu.Lock()
	for _, id := range ids {
		if l, known := m.listed[id]; known && m.file != nil {
			delete(m.listed, id)
			m.free = append(m.free, l.slot)
			if err := m.write(l.slot, slot{}); err != nil {
				m.broken = err
			}
			m.removed = m.changes
		}
	}
	needed, done := m.removed, m.synced >= m.removed
	m.mu.Unlock()
	if done {
		return nil
	}
	return m.syncTo(needed)
}

// sync makes all entries durable.
func (m *manifest) sync() error {
	m.mu.Lock()
	needed := m.changes
	m.mu.Unlock()
	return m.syncTo(needed)
}

// syncTo makes the first needed changes durable. If that fails, it deletes the manifest's file, and returns an error
// only if that fails too.
func (m *manifest) syncTo(needed uint64) error {
	m.syncing.Lock()
	defer m.syncing.Unlock()
	m.mu.Lock()
	f, changes, err, done := m.file, m.changes, m.broken, m.synced >= needed
	m.mu.Unlock()
	if f == nil || done {
		return nil
	}
	if err == nil {
		err = f.SyncData()
	}
	var failed error
	if err != nil {
		failed = m.removeFile()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case err == nil:
		m.synced = changes
	case failed != nil:
		m.broken = err
	default:
		m.log.Warn("cannot write the chunk manifest, and removed it: the next start makes a new one", "path", m.path, "err", err)
		_ = f.Close() // its content is not needed
		m.file = nil
	}
	return failed
}

// close closes the file, without a sync.
func (m *manifest) close() {
	m.syncing.Lock()
	defer m.syncing.Unlock()
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.file != nil {
		_ = m.file.Close() // entries that were not synced are added again at the next start
		m.file = nil
	}
}

// useManifest compares the files that Open has found with the manifest, and lists the new ones.
func (s *Store) useManifest() error {
	if s.opts.Manifest == "" {
		return nil
	}
	if err := s.manifest.open(s.opts.ReadOnly); err != nil {
		return err
	}
	for _, id := range s.index.ids() {
		s.manifest.add(id, 0)
	}
	for id, l := range s.manifest.listed {
		if _, exists := s.index.age(id); !exists {
			s.manifest.missing = append(s.manifest.missing, id)
			s.layers.foundFile(id)
		}
		s.index.expect(id, l.age)
	}
	slices.Sort(s.manifest.missing)
	for _, id := range s.manifest.missing[:min(len(s.manifest.missing), maxLoggedFiles)] {
		s.log.Error("a chunk file is missing", "path", s.dir.pathOf(id), "of", len(s.manifest.missing))
	}
	return nil
}

// maxLoggedFiles bounds the lines that a start writes about missing files.
const maxLoggedFiles = 100

// MissingFiles describes the chunk files that Open did not find although the manifest lists them. It returns "" once
// all of them are back or were freed. It is cheap, because it stops at the first file that is still missing.
func (s *Store) MissingFiles() string { return s.MissingFilesProblem().Sentence() }

// MissingFilesProblem names a chunk file that should exist and does not. It is the zero value if there is none.
func (s *Store) MissingFilesProblem() problem.Problem { return s.manifest.missingProblem(s.dir) }

func (m *manifest) missingProblem(dir *directory) problem.Problem {
	m.checking.Lock()
	defer m.checking.Unlock()
	for ; len(m.missing) > 0; m.missing = m.missing[1:] {
		m.mu.Lock()
		_, listed := m.listed[m.missing[0]]
		m.mu.Unlock()
		what := dir.pathOf(m.missing[0])
		if _, err := m.fs.Allocated(what); !listed || !disk.NotExist(err) {
			continue
		}
		p := problem.New(problem.DataLost, problem.Subject{}, "chunk file %s is missing", what).Explained(m.explain())
		if more := len(m.missing) - 1; more > 0 {
			p.What += fmt.Sprintf(", and up to %d more", more)
		}
		return p
	}
	return problem.Problem{}
}

// lossAdvice returns the end of a message about a lost chunk file: the consequence, and the remedy.
func (m *manifest) lossAdvice() string { return problem.Problem{}.Explained(m.explain()).Sentence() }

// explain returns the consequence of a lost chunk file, and the remedy. Both are empty for a store without a manifest,
// which is repaired from other replicas.
func (m *manifest) explain() (means, do string) {
	if m.path == "" {
		return "", ""
	}
	return "its data can be neither read nor overwritten", "put the file back, or restore the volume from a backup under a new name and remove this one with --purge; " +
		"to accept the files as they are, with zeros or older data in their volumes, snapshots and clones, stop the gateway and remove " + m.path
}
