package copyset

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// snapshots is the raft.SnapshotStore of a replica.
type snapshots struct {
	fs      disk.FS
	dir     string
	copyset backend.CopysetID

	// mu guards the fields below, and is held while a file is written.
	mu waits.Mutex
	// meta describes the newest snapshot, nil for none. Its ID is the name of the file.
	meta *raft.SnapshotMeta
	// installing describes a snapshot from a leader whose chunks are not all here yet.
	installing *raft.SnapshotMeta
	// leftover says that a restart has interrupted an installation. leftIndex is that raft snapshot's last entry, or 0
	// if it is not known.
	leftover  bool
	leftIndex uint64
	// unreadable is the error of a snapshot file that could not be read, nil if there is none.
	unreadable error
	// number is the highest one that was used in a file name.
	number uint64

	// awaited is the index that pending returns, or nil. It is read without mu, because mu is held during disk writes,
	// and a replica's status is needed most while its disk hangs.
	awaited atomic.Pointer[uint64]
}

var _ raft.SnapshotStore = (*snapshots)(nil)

// openSnapshots loads the newest snapshot, and removes all other files except that of an
// unfinished installation.
func openSnapshots(fsys disk.FS, dir string, id backend.CopysetID, log *slog.Logger) (*snapshots, *state.State, error) {
	s := &snapshots{fs: fsys, dir: dir, copyset: id}
	if err := fsys.MkdirAll(dir); err != nil {
		return nil, nil, disk.Error("make "+dir, err)
	}
	// Log entries are dropped once a file in dir replaces them, so dir itself must be durable.
	if err := fsys.SyncDir(filepath.Dir(dir)); err != nil {
		return nil, nil, disk.Error("sync the directory that holds "+dir, err)
	}
	names, err := fsys.ReadDir(dir)
	if err != nil {
		return nil, nil, disk.Error("list "+dir, err)
	}
	var best *state.State
	for _, name := range names {
		if strings.HasPrefix(name, installingPrefix) {
			s.leftover = true
			if meta, data, err := s.open(name); err == nil {
				s.leftIndex = max(s.leftIndex, meta.Index)
				data.Close()
			}
		}
		n, ok := snapshotNumber(name)
		if !ok {
			continue
		}
		s.number = max(s.number, n)
		if !strings.HasPrefix(name, snapshotPrefix) {
			continue
		}
		meta, st, err := s.load(name)
		switch {
		case err != nil:
			log.Warn("raft snapshot is unreadable", "file", name, "err", err)
			s.unreadable = err
		case s.meta == nil || meta.Index >= s.meta.Index:
			s.meta, best = meta, st
		}
	}
	s.notePending()
	return s, best, nil
}

// load reads a snapshot with its state.
func (s *snapshots) load(name string) (*raft.SnapshotMeta, *state.State, error) {
	meta, data, err := s.open(name)
	if err != nil {
		return nil, nil, err
	}
	defer data.Close()
	st, err := state.Decode(data)
	return meta, st, err
}

func snapshotNumber(name string) (uint64, bool) {
	digits, ok := strings.CutPrefix(name, snapshotPrefix)
	if !ok {
		digits, ok = strings.CutPrefix(name, installingPrefix)
	}
	if !ok || len(digits) != 16 {
		return 0, false
	}
	n, err := strconv.ParseUint(digits, 16, 64)
	return n, err == nil
}

func (s *snapshots) newest() *raft.SnapshotMeta {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.meta
}

// newestIndex returns the last entry of the newest snapshot, 0 if there is none.
func (s *snapshots) newestIndex() uint64 {
	if m := s.newest(); m != nil {
		return m.Index
	}
	return 0
}

// pending says whether an installation is under way, or was when the server stopped, and of which
// entry.
func (s *snapshots) pending() (index uint64, yes bool) {
	if p := s.awaited.Load(); p != nil {
		return *p, true
	}
	return 0, false
}

// notePending updates awaited. Call it after each change of installing or leftover.
func (s *snapshots) notePending() {
	switch index := s.leftIndex; {
	case s.installing != nil:
		index = s.installing.Index
		fallthrough
	case s.leftover:
		s.awaited.Store(&index)
	default:
		s.awaited.Store(nil)
	}
}

// List implements raft.SnapshotStore.
func (s *snapshots) List() ([]*raft.SnapshotMeta, error) {
	if m := s.newest(); m != nil {
		copied := *m
		return []*raft.SnapshotMeta{&copied}, nil
	}
	return nil, nil
}

// Open implements raft.SnapshotStore.
func (s *snapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.open(id)
}

// Create implements raft.SnapshotStore.
func (s *snapshots) Create(_ raft.SnapshotVersion, index, term uint64, conf raft.Configuration, confIndex uint64, _ raft.Transport) (raft.SnapshotSink, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.number++
	return &sink{s: s, meta: raft.SnapshotMeta{
		Version: raft.SnapshotVersionMax, ID: fmt.Sprintf("%s%016x", installingPrefix, s.number),
		Index: index, Term: term, Configuration: conf, ConfigurationIndex: confIndex,
	}, number: s.number, data: new(state.Encoder)}, nil
}

// sink receives the state of a snapshot. When it is closed, a snapshot from a leader becomes an
// installation; one that was made here becomes the newest at once.
type sink struct {
	s      *snapshots
	meta   raft.SnapshotMeta
	number uint64
	data   *state.Encoder
	// local is nil for a snapshot from a leader.
	local *localState
}

func (k *sink) ID() string    { return k.meta.ID }
func (k *sink) Cancel() error { return nil }

func (k *sink) Write(p []byte) (int, error) {
	if k.data.Len()+int64(len(p)) > state.MaxBytes {
		return 0, fmt.Errorf("%w: raft snapshot of more than %d bytes", backend.ErrInvalid, state.MaxBytes)
	}
	return k.data.Write(p)
}

func (k *sink) Close() error {
	k.meta.Size = k.data.Len()
	if k.local != nil {
		return k.s.publish(&k.meta, k.data, k.local, k.number)
	}
	k.s.mu.Lock()
	defer k.s.mu.Unlock()
	if err := k.s.write(k.meta.ID, &k.meta, k.data, nil); err != nil {
		return err
	}
	k.s.installing = &k.meta
	k.s.notePending()
	return nil
}

// installed makes the installation under way the newest snapshot.
func (s *snapshots) installed(data *state.Encoder, local *localState) error {
	s.mu.Lock()
	if s.installing == nil {
		s.mu.Unlock()
		return fmt.Errorf("%w: no raft snapshot is being installed", backend.ErrInvalid)
	}
	meta := *s.installing
	s.number++
	number := s.number
	s.mu.Unlock()
	return s.publish(&meta, data, local, number)
}

// publish makes a snapshot the newest, durably, and removes all others.
func (s *snapshots) publish(meta *raft.SnapshotMeta, data *state.Encoder, local *localState, number uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.meta != nil && meta.Index < s.meta.Index {
		return fmt.Errorf("%w: raft snapshot at %d was overtaken by one at %d", backend.ErrInvalid, meta.Index, s.meta.Index)
	}
	meta.ID, meta.Size = fmt.Sprintf("%s%016x", snapshotPrefix, number), data.Len()
	if err := s.write(meta.ID, meta, data, local); err != nil {
		return err
	}
	keep := ""
	if s.installing != nil && s.installing.Index <= meta.Index {
		s.installing, s.leftover, s.leftIndex = nil, false, 0
	} else if s.installing != nil {
		keep = s.installing.ID
	}
	s.meta = meta
	s.notePending()
	return s.removeOthers(meta.ID, keep)
}

func (s *snapshots) removeOthers(keep ...string) error {
	names, err := s.fs.ReadDir(s.dir)
	if err != nil {
		return disk.Error("list "+s.dir, err)
	}
	for _, name := range names {
		if _, ok := snapshotNumber(name); !ok || name == keep[0] || name == keep[1] {
			continue
		}
		if s.leftover && strings.HasPrefix(name, installingPrefix) {
			continue
		}
		if err := s.fs.Remove(s.dir + "/" + name); err != nil && !disk.NotExist(err) {
			return disk.Error("remove "+name, err)
		}
	}
	return nil
}

// caughtUp removes the file of an interrupted installation once the log has reached its entry. It
// does nothing while another file is written: call it again.
func (s *snapshots) caughtUp(index uint64) error {
	if !s.mu.TryLock() {
		return nil
	}
	defer s.mu.Unlock()
	if s.installing != nil && s.installing.Index > index {
		return nil
	}
	s.installing, s.leftover, s.leftIndex = nil, false, 0
	s.notePending()
	keep := ""
	if s.meta != nil {
		keep = s.meta.ID
	}
	return s.removeOthers(keep, "")
}

// write makes a durable file. local may be nil.
func (s *snapshots) write(name string, meta *raft.SnapshotMeta, data *state.Encoder, local *localState) error {
	f, err := s.fs.Create(s.dir + "/" + name)
	if err != nil {
		return disk.Error("create "+name, err)
	}
	to := io.NewOffsetWriter(f, 0)
	err = writeSnapshot(to, s.copyset, meta, data)
	if err == nil && local != nil {
		err = local.writeTo(to)
	}
	if err == nil {
		err = f.SyncData()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return disk.Error("write "+name, err)
	}
	if err := s.fs.SyncDir(s.dir); err != nil {
		return disk.Error("sync "+s.dir, err)
	}
	return nil
}

// open checks a file and returns a reader of its state.
func (s *snapshots) open(name string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	f, err := disk.OpenStored(s.fs, s.dir+"/"+name)
	if err != nil {
		return nil, nil, disk.Error("open "+name, err)
	}
	id, meta, data, err := readSnapshot(f)
	switch {
	case errors.Is(err, backend.ErrChecksum):
		err = fmt.Errorf("%s: %w", name, err)
	case err != nil:
		err = disk.Error("read "+name, err)
	case id != s.copyset:
		err = fmt.Errorf("%w: %s is of %v, expected %v", backend.ErrChecksum, name, id, s.copyset)
	}
	if err != nil {
		f.Close()
		return nil, nil, err
	}
	meta.ID = name
	return meta, struct {
		io.Reader
		io.Closer
	}{data, f}, nil
}

// capture is the encoded state at one index, for a snapshot.
type capture struct {
	storage *raftStorage
	data    *state.Encoder
	local   *localState
	volumes []backend.VolumeID
}

// Persist implements raft.FSMSnapshot. It syncs the chunks first, and then writes the file.
func (c *capture) Persist(to raft.SnapshotSink) error {
	k, ok := to.(*sink)
	if !ok {
		return fmt.Errorf("%w: raft snapshot into a foreign sink", backend.ErrInvalid)
	}
	k.local = c.local
	if err := c.storage.flush(c.volumes); err != nil {
		if errors.Is(err, backend.ErrIO) {
			c.storage.fail(fmt.Errorf("flush the chunks: %w", err))
		}
		return err
	}
	if err := c.storage.log.WaitDurable(k.meta.Index); err != nil {
		return err
	}
	history, err := c.storage.history()
	if err != nil {
		return err
	}
	if err := c.storage.storeHistory(history, k.meta.Index); err != nil {
		return err
	}
	k.data = c.data
	return nil
}

func (c *capture) Release() {}
