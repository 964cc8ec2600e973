package copyset

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"math"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

// Options of a Replica.
type Options struct {
	ID   backend.CopysetID
	Self backend.ServerID
	// Founders is the first configuration of a new group, the same for each of its replicas. It is
	// empty for a replica that waits to be added to a group.
	Founders []backend.ServerID
	// Alone says that all other replicas are permanently lost, so this one begins a group of one with the data that it
	// has.
	Alone bool
	// Ahead says that the leader lacks entries that are committed here. The replica keeps its data, and does not serve.
	Ahead bool
	// Leaderless says that the group has no leader now, as far as its other servers know. The replica then begins in a
	// term that was never used: see history.go.
	Leaderless bool
	// RemovedAt is where an earlier replica of this server left the group, and zero if none did. This replica has the
	// same raft id but not the earlier one's votes and log, so it accepts no older term and votes for no shorter log.
	RemovedAt backend.LogPosition
	// Store holds the chunks, together with those of the server's other copysets.
	Store *chunkstore.Store
	Log   *raftlog.Group
	Net   *raftnet.Group
	// FS and Dir are where raft snapshots (small files) go.
	FS  disk.FS
	Dir string
	// Peers reads chunks of other replicas: to catch up and to repair.
	Peers Source
	// Heartbeat is raft's own heartbeat and election timeout. Package raftnet usually notices a
	// dead leader earlier. Default 500 ms.
	Heartbeat time.Duration
	// TimeScale stretches the default timeouts. 0 stands for 1.
	TimeScale int
	// LeaderChanged is called for every change of leader or term that this replica learns of. The
	// leader is 0 for none, and Self once this replica is ready to serve. It must not block.
	LeaderChanged func(id backend.CopysetID, leader backend.ServerID, term uint64)
	// Failed is called once if the replica cannot go on, because its disk has failed.
	Failed func(id backend.CopysetID, err error)
	// Mended is called for each chunk in which an unverified block was wrong: see confirm.go.
	Mended func()
	// Throttle, unless nil, limits the rate at which this replica pulls blocks to catch up, and at which it sends old
	// entries to a learner. The replicas of a disk share the limit.
	Throttle Throttle
	// Claims, unless nil, is asked before a client creates a chunk or grafts into one.
	Claims Claims
	// InFlight is how many entries a leader has in flight at once. Changes that come meanwhile share the next entry.
	// Default 4. Four times as many full entries and large writes may be in flight, up to 24.
	InFlight int
	// TrailingBytes returns how much of the log a raft snapshot keeps for followers that are a
	// little behind. Default 16 MiB.
	TrailingBytes func() int64
	// TrailingWithin returns how far back, in bytes, these trailing entries may lie in the log that all copysets share.
	// By default there is no limit. With 0, only entries that lie wholly in the segment being written are kept, and so
	// none with a payload in places.
	TrailingWithin func() int64
	// TrailingLogs, unless 0, is the number of trailing entries to keep, and overrides TrailingBytes.
	TrailingLogs uint64
	// Unfenced turns off the fence and applies repeated changes again, to show that the tests
	// notice.
	Unfenced bool
	Logger   *slog.Logger
}

// Throttle bounds copies. WaitN returns when so many bytes may be copied.
type Throttle interface {
	WaitN(ctx context.Context, bytes int) error
}

// Source reads chunks of other replicas. The chunkserver implements it over gRPC; the remote server calls its Replica.
type Source interface {
	// Export returns what Replica.Export returns on that server.
	Export(ctx context.Context, server backend.ServerID, copyset backend.CopysetID, req ExportRequest, emit func(Block) error) (ExportInfo, error)
	// History returns what Replica.History returns there, or ErrNotSupported by an older server.
	History(ctx context.Context, server backend.ServerID, copyset backend.CopysetID) (History, error)
	// Digest returns what Replica.Digest returns there, and Mend calls Replica.Mend.
	Digest(ctx context.Context, server backend.ServerID, copyset backend.CopysetID, tag, minApplied uint64) ([]uint32, error)
	Mend(ctx context.Context, server backend.ServerID, copyset backend.CopysetID, req MendRequest) error
}

// BlockBytes is the unit of checksums, catch-up and repair.
const BlockBytes = state.BlockBytes

// ExportRequest asks for a chunk's blocks.
type ExportRequest struct {
	Chunk  backend.ChunkRef
	Volume backend.VolumeID
	// MinApplied is the entry that the replica must have applied before it answers.
	MinApplied uint64
	// First and Count choose the blocks. Count 0 means all.
	First, Count int
	// Have are the fingerprints (0 for a hole) of the caller's own blocks from First on.
	// Blocks that match are not sent. If it is empty, all blocks but holes are sent.
	Have []uint64
	// Lost asks for chunkstore.LostBlock instead of an error for each damaged block.
	Lost bool
	// Only, unless nil, leaves out all other blocks. Such a request is not paced. Older servers ignore it.
	Only BlockSet
}

// Block is one block of a chunk. Hole says that it is not allocated. Data is BlockBytes long, and valid until the
// callee returns.
type Block struct {
	Index int
	Hole  bool
	Data  []byte
}

// ExportInfo ends an export.
type ExportInfo struct {
	// Exists is false for a chunk that has no file.
	Exists bool
	// Applied is the newest entry that a block may be from. The request's MinApplied is the oldest.
	Applied uint64
	// Unverified lists, in order, the requested blocks that this replica has not verified since a crash, whether they
	// were sent or not: see confirm.go.
	Unverified []int
}

func (o *Options) setDefaults() error {
	if o.ID == 0 || o.Self == 0 || o.Store == nil || o.FS == nil || o.Dir == "" || o.Peers == nil {
		return fmt.Errorf("%w: a replica needs ID, Self, Store, FS, Dir and Peers", backend.ErrInvalid)
	}
	o.Heartbeat, o.InFlight = cmp.Or(o.Heartbeat, timing.Scale(o.TimeScale).Copyset().Heartbeat), cmp.Or(o.InFlight, 4)
	if o.InFlight < 1 || o.InFlight > maxInFlight {
		return fmt.Errorf("%w: %d entries in flight: use 1 to %d", backend.ErrInvalid, o.InFlight, maxInFlight)
	}
	if o.TrailingBytes == nil {
		o.TrailingBytes = func() int64 { return 16 << 20 }
	}
	if o.TrailingWithin == nil {
		o.TrailingWithin = func() int64 { return math.MaxInt64 }
	}
	if o.LeaderChanged == nil {
		o.LeaderChanged = func(backend.CopysetID, backend.ServerID, uint64) {}
	}
	if o.Failed == nil {
		o.Failed = func(backend.CopysetID, error) {}
	}
	if o.Mended == nil {
		o.Mended = func() {}
	}
	o.Logger = cmp.Or(o.Logger, slog.Default()).With("copyset", uint32(o.ID))
	return nil
}
