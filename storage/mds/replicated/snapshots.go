package replicated

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
)

// snapshots implements raft.SnapshotStore. It keeps one snapshot, which is small enough to be stored as a value in the
// log.
type snapshots struct {
	log *raftlog.Group
	// publishing is held while a snapshot is written to the log.
	publishing waits.Mutex

	mu     sync.Mutex // guards the fields below
	latest *snapshot
	// installing is a snapshot from a leader. It becomes latest once the file has been pulled.
	installing *snapshot
}

type snapshot struct {
	Meta raft.SnapshotMeta `json:"meta"`
	Data []byte            `json:"data"`
}

var snapshotKey = []byte("snapshot")

const (
	// maxSnapshot bounds the data of a snapshot, which is only an index, in bytes.
	maxSnapshot = 64
	localID     = "latest"
	installID   = "installing"
)

var _ raft.SnapshotStore = (*snapshots)(nil)

func (s *snapshots) open(log *raftlog.Group) error {
	s.log = log
	b, err := log.Get(snapshotKey)
	if err != nil {
		return nil // there is no snapshot; damage of the log was detected earlier
	}
	s.latest = new(snapshot)
	if err := json.Unmarshal(b, s.latest); err != nil {
		return fmt.Errorf("%w: raft snapshot of the metadata: %w", backend.ErrChecksum, err)
	}
	return nil
}

func (s *snapshots) newest() *raft.SnapshotMeta {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.latest == nil {
		return nil
	}
	meta := s.latest.Meta
	return &meta
}

// needs returns the index that the file must have reached, because the log no longer has the entries up to it.
func (s *snapshots) needs() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.latest == nil || len(s.latest.Data) < 8 {
		return 0
	}
	return binary.BigEndian.Uint64(s.latest.Data)
}

// List implements raft.SnapshotStore.
func (s *snapshots) List() ([]*raft.SnapshotMeta, error) {
	if m := s.newest(); m != nil {
		return []*raft.SnapshotMeta{m}, nil
	}
	return nil, nil
}

// Open implements raft.SnapshotStore.
func (s *snapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, one := range []*snapshot{s.latest, s.installing} {
		if one != nil && one.Meta.ID == id {
			meta := one.Meta
			return &meta, io.NopCloser(bytes.NewReader(one.Data)), nil
		}
	}
	return nil, nil, fmt.Errorf("%w: raft snapshot %q", backend.ErrNotFound, id)
}

// Create implements raft.SnapshotStore.
func (s *snapshots) Create(_ raft.SnapshotVersion, index, term uint64, conf raft.Configuration, confIndex uint64, _ raft.Transport) (raft.SnapshotSink, error) {
	return &sink{s: s, one: snapshot{Meta: raft.SnapshotMeta{
		Version: raft.SnapshotVersionMax, ID: installID,
		Index: index, Term: term, Configuration: conf, ConfigurationIndex: confIndex,
	}}}, nil
}

// pending is the entry of the raft snapshot that is being installed, 0 for none.
func (s *snapshots) pending() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.installing == nil {
		return 0
	}
	return s.installing.Meta.Index
}

// installed publishes the snapshot that is being installed. Call it when the file has reached its index.
func (s *snapshots) installed() error {
	s.mu.Lock()
	one := s.installing
	s.mu.Unlock()
	if one == nil {
		return fmt.Errorf("%w: no raft snapshot is being installed", backend.ErrInvalid)
	}
	return s.publish(*one)
}

// publish stores a snapshot as the newest one. The index never goes back, since the log is compacted up to it.
func (s *snapshots) publish(one snapshot) error {
	s.publishing.Lock()
	defer s.publishing.Unlock()
	if m := s.newest(); m != nil && one.Meta.Index < m.Index {
		return fmt.Errorf("%w: raft snapshot at %d was overtaken by one at %d", backend.ErrInvalid, one.Meta.Index, m.Index)
	}
	one.Meta.ID = localID
	b, err := json.Marshal(one)
	if err != nil {
		return err
	}
	if err := s.log.Set(snapshotKey, b); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.latest = &one
	return nil
}

// sink takes a raft snapshot from this member (local) or from a leader.
type sink struct {
	s     *snapshots
	one   snapshot
	local bool
}

func (k *sink) ID() string    { return k.one.Meta.ID }
func (k *sink) Cancel() error { return nil }

func (k *sink) Write(p []byte) (int, error) {
	if len(k.one.Data)+len(p) > maxSnapshot {
		return 0, fmt.Errorf("%w: raft snapshot of the metadata of more than %d bytes", backend.ErrInvalid, maxSnapshot)
	}
	k.one.Data = append(k.one.Data, p...)
	return len(p), nil
}

func (k *sink) Close() error {
	k.one.Meta.Size = int64(len(k.one.Data))
	if k.local {
		return k.s.publish(k.one)
	}
	k.s.mu.Lock()
	defer k.s.mu.Unlock()
	one := k.one
	k.s.installing = &one
	return nil
}
