package raftnode

import (
	"context"
	"log/slog"
	"math"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/storage/raft/leadership"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

// Options of a Node.
type Options struct {
	Group backend.CopysetID
	Self  backend.ServerID
	Times timing.Raft
	// Trailing is how many entries a raft snapshot leaves in the log, until SetTrailing changes it.
	Trailing uint64
	// Moves has, for tests, the rare paths to mark as reached when a leadership has moved for a reason.
	Moves map[leadership.Reason]*planted.RarePath

	// Machine must have the state of the newest raft snapshot when the Node starts.
	Machine   raft.BatchingFSM
	Log       Log
	Snapshots raft.SnapshotStore
	// Links are closed by Node.Close.
	Links Links
	Role  Role
	Drain Drain
	// Applied returns the last entry that the Machine has applied. It must not block.
	Applied func() uint64
	// Required is a position that the log of a candidate must reach to get this member's vote, or zero.
	Required backend.LogPosition
	// LogEndOf asks another member for its Node.LogEnd. That is zero if the member has lost its log.
	LogEndOf func(context.Context, backend.ServerID) (backend.LogPosition, error)
	// Configured, unless nil, gets the newest configuration whenever it may have changed.
	Configured func(raft.Configuration)
	// Failed is called if the log fails. The Node changes its log no more and must be closed. Failed must not
	// block.
	Failed func(error)
	Logger *slog.Logger
}

// Log has the entries, the term and the vote. *raftlog.Group implements it.
type Log interface {
	raft.LogStore
	StableLog
}

// Transport is what raft itself uses of the links.
type Transport interface {
	raft.Transport
	raft.WithPreVote
}

// Links reach the other members. *raftnet.Group implements them, and documents the methods.
type Links interface {
	Transport
	raft.WithClose
	Configure(voters []backend.ServerID)
	RequireLog(backend.LogPosition)
	OnElectionTimeout(func(time.Duration))
	OnInstalled(func(resume func()))
	LeaderHeard() time.Time
	Lead(term uint64)
	Follow()
	Abdicate(term uint64)
	Resume()
	Release(ctx context.Context)
}

// maxBatch is the most entries in one request, and the most proposals that raft queues without blocking.
const maxBatch = 128

// Config returns raft's configuration for a member.
func Config(self backend.ServerID, heartbeat time.Duration, log *slog.Logger) *raft.Config {
	return &raft.Config{
		ProtocolVersion:    raft.ProtocolVersionMax,
		LocalID:            raftnet.PeerID(self),
		HeartbeatTimeout:   heartbeat,
		ElectionTimeout:    heartbeat,
		LeaderLeaseTimeout: heartbeat,
		// While there are no changes, a follower learns of the last commit only after this time.
		// After a link has broken, raft sends the entries in flight again at this pace, and
		// MaxAppendEntries at a time to a follower that is behind.
		CommitTimeout:    200 * time.Millisecond,
		MaxAppendEntries: maxBatch,
		BatchApplyCh:     true,
		ShutdownOnRemove: false,
		// The owner of the Node decides when to take raft snapshots.
		SnapshotInterval:         24 * time.Hour,
		SnapshotThreshold:        math.MaxUint64,
		NoSnapshotRestoreOnStart: true,
		NoLegacyTelemetry:        true,
		Logger:                   newLogger(log),
	}
}
