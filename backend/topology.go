package backend

import (
	"context"
	"time"

	"github.com/opencurve/curve-nbd/internal/problem"
)

// ServerState is the state of a chunkserver, as the MDS sees it.
type ServerState string

const (
	// ServerOnline: heartbeats arrive.
	ServerOnline ServerState = "online"
	// ServerUnstable: heartbeats are missing, or the server reports trouble. It gets no
	// new replicas and chunks.
	ServerUnstable ServerState = "unstable"
	// ServerOffline: heartbeats have been missing for long. Its replicas move to other
	// servers.
	ServerOffline ServerState = "offline"
	// ServerRetiring: an operator takes it out of service. Its replicas move to others.
	ServerRetiring ServerState = "retiring"
	// ServerRetired: it holds nothing any more, and can be stopped for good.
	ServerRetired ServerState = "retired"
)

// ServerInfo describes a chunkserver.
type ServerInfo struct {
	ID ServerID
	// UUID is the identity of its data directory.
	UUID string
	// Address serves the chunk protocol, PeerAddress the raft links: HOST:PORT.
	Address, PeerAddress string
	// Zone is the failure domain. The replicas of a copyset are in different zones if
	// there are enough.
	Zone string
	// Machine is the failure domain below the zone. For Register it is the identity of the machine, and in the
	// answer of Servers a name that all chunkservers of the machine share. Older programs send none.
	Machine string
	PID     int
	// Cluster is the id of the cluster, only for Register and its answer. A new chunkserver has none yet.
	Cluster string
	// Life is only for Register. Older programs send none.
	Life *Life
	// Metadata is only for Register: the newest Progress that an MDS has told the server.
	Metadata Progress
	// Older is only in the answer to Register. It says that the data directory lacks starts that the MDS has seen, so
	// it was restored from a backup, or is a copy. The registration has changed nothing. The server must make sure that
	// its replicas neither vote nor serve, and then register again with Life.AsIs.
	Older bool

	// The rest is as of the last heartbeat.
	State                ServerState
	UsedBytes, FreeBytes int64
	// Trouble describes what is wrong with the server, "" for nothing.
	Trouble string
	// Problems is Trouble in structured form, with empty subjects. It is only in the answer of Servers, and servers up
	// to release 3 report none.
	Problems problem.List
	// OnlyLostData says that the server's only trouble is blocks that are damaged on all replicas. It counts as
	// healthy.
	OnlyLostData bool
	// Silent says that the server no longer reports, so the other fields may be out of date.
	Silent bool
	// Late says that the server has missed heartbeats, but is not Silent yet.
	Late bool
	// Since is when the silence or the trouble began; zero if there is none, or if that is unknown.
	Since time.Time
	// UnreachedBy names a gateway that has not reached the server since UnreachedSince, although the MDS hears it. It
	// is "" if there is none.
	UnreachedBy    string
	UnreachedSince time.Time
	Copysets       int
	Leaders        int
	// ReserveBytes is the free space at which the server begins to refuse changes, or 0 if it reports none.
	ReserveBytes int64
	// MaintainedUntil is the end of the server's maintenance, or zero. Until then other servers lead its copysets, and
	// its replicas are not rebuilt elsewhere.
	MaintainedUntil time.Time
	// Waits says that the server is offline, but its replicas are not being rebuilt yet, because too many other servers
	// fell silent with it.
	Waits bool
	// Program is the version that `curve-nbd version` prints, for Register and in the answer of Servers. It is ""
	// up to release 2, and if the server has not reported to this MDS.
	Program string
	// Version numbers the features of that program. It is 0 if it is not known.
	Version uint32
	// Pool is zero for the default pool. Its fields other than Name are set only in the answer to Register, and in
	// later calls of Register.
	Pool Pool
	// Medium is only in the answer of Servers.
	Medium Medium
}

// NoChanges is the fraction of its capacity at which a chunkserver begins to refuse changes.
const NoChanges = 0.97

// NoChunks is the fraction of its capacity above which a chunkserver gets no new chunks.
const NoChunks = 0.90

// Capacity is how many bytes the chunkserver can store, including those that it has, or 0 if that is not known. Space
// that other programs use on the disk does not count. The result is scaled so that the server is exactly NoChanges full
// when it reaches its reserve, whatever the size of the reserve.
func (s *ServerInfo) Capacity() int64 {
	if s.UsedBytes == 0 && s.FreeBytes == 0 {
		return 0
	}
	usable := s.UsedBytes + max(s.FreeBytes-s.ReserveBytes, 0)
	if s.ReserveBytes == 0 {
		return max(usable, 1)
	}
	return max(int64(float64(usable)/NoChanges), 1)
}

// Filled is how much of its capacity a chunkserver uses, from 0 to 1.
func (s *ServerInfo) Filled() float64 {
	switch capacity := s.Capacity(); {
	case capacity == 0:
		return 0
	case s.ReserveBytes > 0 && s.FreeBytes <= s.ReserveBytes:
		return max(NoChanges, float64(s.UsedBytes)/float64(capacity))
	default:
		return float64(s.UsedBytes) / float64(capacity)
	}
}

// Life is a data directory's record of its starts, by which the MDS recognizes an old copy. Each start gets a random
// number.
type Life struct {
	// Number counts the starts, with the present one.
	Number uint64
	// Starts has the random numbers of the latest starts, with the present one last.
	Starts []uint64
	// AsIs makes the MDS accept the directory although it is ServerInfo.Older.
	AsIs bool
}

// ReplicaState is the state of a replica.
type ReplicaState string

const (
	// ReplicaOK: the replica leads, or follows its leader.
	ReplicaOK ReplicaState = "ok"
	// ReplicaCatchingUp: it copies changes that it missed.
	ReplicaCatchingUp ReplicaState = "catching-up"
	// ReplicaDamaged: its log or its state is corrupt. It neither votes nor serves, and
	// must be copied from the others.
	ReplicaDamaged ReplicaState = "damaged"
)

// ReplicaStatus is one replica of a copyset, as its chunkserver reports it.
type ReplicaStatus struct {
	Copyset CopysetID
	State   ReplicaState
	// Leader is the leader that the replica knows, or 0, and Term is its term.
	Leader ServerID
	Term   uint64
	// Voters and Learners are the raft configuration as this replica knows it.
	Voters, Learners []ServerID
	Committed        uint64
	Applied          uint64
	// LogEnd is the index behind the last entry of the log, 0 if not known.
	LogEnd uint64
	// NewestChunk is the highest id of a chunk that the replica has had since it was opened.
	NewestChunk ChunkID
	// Bytes is what the chunks take on the disk. Load is how many operations the replica serves in a second.
	Bytes int64
	Load  float64
	// NearLoad is the part of Load that comes from gateways on the same machine.
	NearLoad float64
	// StateFill is how much of its limit on chunk files the copyset uses. Above 1 it refuses snapshots of volumes.
	StateFill float64
	// LogFull says that the copyset cannot commit anything, because no majority has space for the log.
	LogFull bool
	// AwaitsVoter says that the replica has lost the last write to its log, and votes for nobody until a silent voter
	// answers.
	AwaitsVoter bool
	// Lost are the first ranges of which no replica has a good copy.
	Lost []LostRange
	// BehindSince is only in the answers of the MDS. It is since when the replica has lacked changes that others have
	// applied, or zero if it lacks none, or has lacked them only briefly.
	BehindSince time.Time
}

// Report is a chunkserver's heartbeat.
type Report struct {
	Server ServerID
	UUID   string
	// Process is a random number that identifies the process, and Number counts its reports, so that a late report does
	// not replace a newer one. Both are 0 in reports of older programs.
	Process, Number      uint64
	UsedBytes, FreeBytes int64
	// ReserveBytes: see ServerInfo.
	ReserveBytes int64
	Trouble      string
	// Problems is Trouble in structured form, with empty subjects.
	Problems problem.List
	// OnlyLostData: see ServerInfo.
	OnlyLostData bool
	// Draining says that the server is stopping, and is transferring its leaderships.
	Draining bool
	Replicas []ReplicaStatus
	// Metadata is the newest Progress that an MDS has told the server.
	Metadata Progress
	// Machine is the identity of the server's machine, as for Register.
	Machine string
	// Version is that of the server's program, 0 up to release 2.
	Version uint32
	// Book is Instructions.Book of the last answer, 0 for none.
	Book uint64
	// Program: see ServerInfo.
	Program string
	// Follows says that the server's MDS has answered within FollowsFor. It is set only in the answer to a direct
	// status call, not in heartbeats.
	Follows bool
	Medium  Medium
	// TimeScale is the factor by which the server stretches its timeouts. 0 stands for 1.
	TimeScale int
}

// FollowsFor is for how long after the last answer of its MDS a chunkserver reports Follows: two heartbeats.
const FollowsFor = 2 * time.Second

// Progress is a position in the history of a cluster's metadata. It is zero for the metadata of a single machine.
type Progress struct {
	// History is a random id, which changes whenever an older copy replaces the metadata. Restores counts how often
	// that has happened.
	History  string
	Restores uint64
	// Index is the index of the last change. Writer is a random number that identifies the MDS and the term in which
	// the change was made; older programs report 0.
	Index, Writer uint64
}

// Behind reports whether metadata at p are an older copy than those that a server has seen. Of two copies that were
// restored independently, each is behind the other. Behind does not detect an old copy that has since made as many
// changes as it lacked: see store.Lacks.
func (p Progress) Behind(seen Progress) bool {
	switch {
	case p.History == "" || seen.History == "":
		return false
	case p.Restores != seen.Restores:
		return p.Restores < seen.Restores
	}
	return p.History != seen.History || p.Index < seen.Index
}

// Instruction says how the MDS wants a copyset to be. It goes to a server that holds the
// copyset or shall hold it.
type Instruction struct {
	Copyset CopysetID
	// Peers are the servers that shall hold the copyset. A peer without a replica makes one.
	// The leader adds and removes members, one at a time, until the raft configuration is
	// Peers.
	Peers []ServerID
	// Founding says that the copyset is new, and its replicas start with Peers as their first configuration. Otherwise
	// a new replica starts empty and waits until the leader adds it.
	Founding bool
	// Rebuild are damaged replicas, which the leader removes from the configuration first.
	Rebuild []ServerID
	// Wipe says that the server's own replica has left the configuration. The server deletes it, and starts an empty
	// one if it is among Peers.
	Wipe bool
	// RemovedAt comes with Wipe. Every log that reaches this position has the removal of the replica.
	RemovedAt LogPosition
	// Outdated says that the server's replica has lost entries that it had applied, so it must neither vote nor serve.
	// The server treats it as damaged.
	Outdated bool
	// Alone says that all other replicas are lost. The server's replica goes on with what it has.
	Alone bool
	// Leader is the server to which this one shall transfer the leadership, or 0.
	Leader ServerID
	// Patient says that the copyset has all the good replicas that it should have, so copying may yield to client IO.
	Patient bool
}

// LogPosition is a position in the raft log of a copyset.
type LogPosition struct{ Term, Index uint64 }

// Before says whether a log that ends at p is less up to date than one that ends at q, as raft compares them.
func (p LogPosition) Before(q LogPosition) bool {
	return p.Term < q.Term || p.Term == q.Term && p.Index < q.Index
}

// Later returns the more up to date of two positions.
func (p LogPosition) Later(q LogPosition) LogPosition {
	if p.Before(q) {
		return q
	}
	return p
}

// Instructions answer a Report.
type Instructions struct {
	// Servers lists all chunkservers of the cluster, with their addresses. Book identifies the contents of that list,
	// and Servers is left empty if the report had the same Book.
	Servers []ServerInfo
	Book    uint64
	// Replicas has an instruction for each copyset that concerns the server.
	Replicas []Instruction
	// WipeWithin is for how long after the report was sent a Wipe may begin, or 0 for no limit. After that time another
	// MDS may lead, and may need the replica.
	WipeWithin time.Duration
	// Metadata is the present Progress of the metadata.
	Metadata Progress
	Speed    Speed
	// Version is the cluster version: the lowest Report.Version of all chunkservers. It is 0 if that is not known.
	Version uint32
	// GuardedUpTo is at least the id of every chunk that a locked snapshot needs, or 0 if there has never been a lock. A
	// gateway may create such a chunk, or graft into it, only if a ClaimChecker agrees.
	GuardedUpTo ChunkID
}

// Speed is how much disk bandwidth the copying of replicas may use.
type Speed string

// The speeds. "" stands for SpeedNormal.
const (
	// SpeedQuiet uses as little as the repair of lost replicas allows.
	SpeedQuiet Speed = "quiet"
	// SpeedNormal uses what clients do not notice and, to repair lost replicas, what they can tolerate.
	SpeedNormal Speed = "normal"
	// SpeedFast uses all that is available.
	SpeedFast Speed = "fast"
)

// CopysetInfo describes a copyset as the MDS knows it.
type CopysetInfo struct {
	Copyset
	Leader  ServerID
	Term    uint64
	Applied uint64
	// LeaderlessSince is when a copyset without a leader last had one, if that is known.
	LeaderlessSince time.Time
	// StalledGateway names a gateway that has had no answer from the copyset since StalledSince, or is "".
	StalledGateway string
	StalledSince   time.Time
	// StalledRefusal is the Refusal of that Stall.
	StalledRefusal string
	// Leaving lists the servers that keep a good replica only until other servers have copied it.
	Leaving []ServerID
	// Replicas has the last report of each peer. A peer that has not reported yet has
	// only itself in Voters.
	Replicas map[ServerID]ReplicaStatus
	Chunks   int64
	// ReadyIn is how long it will take until all peers have their data, 0 if that is not known.
	ReadyIn time.Duration
	// LeftBytes is what the peers still have to copy. MoveReason is why they copy, or "" if that is not known.
	LeftBytes  int64
	MoveReason string
	// Pool is "" for the default pool.
	Pool string
}

// ClusterNotes are findings that only the MDS can make, because they depend on its options and limits.
type ClusterNotes struct {
	// Awaited says what the first copysets wait for, "" for nothing.
	Awaited string
	// Warnings name the limits that are nearly reached.
	Warnings []string
	// Pools is empty if the cluster has only the default pool.
	Pools []PoolInfo
}

// Explanation has the plan for a copyset, and the reasons for or against each chunkserver as its holder.
type Explanation struct {
	Plan    string
	Servers []Verdict
}

// Verdict is the part of an Explanation about one chunkserver.
type Verdict struct {
	Server ServerID
	Text   string
}

// MDSInfo describes one of the MDS of a cluster.
type MDSInfo struct {
	ID      ServerID
	Address string
	// Leads says that this MDS is the leader, in Term.
	Leads bool
	Term  uint64
	// Voter says that this MDS counts towards the majority. One that has just joined does not.
	Voter bool
	// Alive says that this MDS answers. Applied is the last change that it has, and Trouble describes what is wrong
	// with it.
	Alive   bool
	Applied uint64
	Trouble string
	// Problems is Trouble in structured form, with empty subjects. An MDS up to release 3 reports none.
	Problems problem.List
	// Since is when it was lost, or else joined without a vote, or else got into trouble; zero if unknown.
	Since time.Time
	// Program is the version that `curve-nbd version` prints. It is "" up to release 2, and if the MDS does not answer.
	Program string
	// TimeScale is the factor by which it stretches its timeouts, or 0 if it does not say.
	TimeScale int
	// Now is what its clock showed when it answered. It is zero up to release 3.
	Now time.Time
	// Version numbers the features of its program. It is 0 up to release 3.
	Version uint32
}

// Restore says that the metadata were restored from an older copy, and that nobody has accepted yet
// what was lost. If there is nothing to accept, only Held may be set.
type Restore struct {
	// BackupAt is when the copy was made, zero if that is not known.
	BackupAt, At time.Time
	// Newer lists, by volume, the chunks that were allocated after the copy was made. They are kept.
	Newer []NewerChunks
	// Obsolete are the volumes and snapshots that cannot be read as the copy has them, oldest volume first.
	Obsolete []ObsoleteRecord
	// Kept lists the volumes with data that the metadata cannot account for. The restore is not accepted until an
	// operator has given up each. An MDS of release 4 or older leaves it empty, and frees all that is Newer.
	Kept []KeptData
	// Held lists the volumes that the copy has in the recycle bin. They do not expire until an operator gives them up.
	Held []KeptData
}

// KeptData is what is kept of one volume after a restore of the metadata.
type KeptData struct {
	Volume VolumeID
	// Name is "" if the whole volume is newer.
	Name string
	// Bytes is the space of its newer chunks. For a volume that is held, it is the volume's size.
	Bytes int64
	// Snapshots counts its snapshots that the metadata do not know.
	Snapshots int
	// Lost says that data from before the copy is missing too, so parts of the volume stay unreadable once it is given up.
	Lost bool
}

// ObsoleteRecord is a volume or snapshot of restored metadata that refers to deleted data.
type ObsoleteRecord struct {
	Volume VolumeID
	Name   string
	Fate   Fate
}

// Fate is what has happened to a volume or snapshot after a copy of the metadata was made.
type Fate string

const (
	// FateDeleted means that it was purged or removed. Accepting the restore takes it off the lists.
	FateDeleted Fate = "deleted"
	// FateFlattened means that it is a clone whose source was deleted. Accepting the restore detaches it.
	FateFlattened Fate = "flattened"
	// FateMoved means that its data has moved to chunks that the copy does not know.
	FateMoved Fate = "moved"
)

// NewerChunks are chunks of one volume that are newer than the restored metadata.
type NewerChunks struct {
	Volume VolumeID
	// Name is "" if the whole volume is newer.
	Name   string
	Chunks int
	Bytes  int64
}

// Recovery is how a copyset that has lost its majority for good may go on.
type Recovery struct {
	// Survivor is the server whose replica goes on. The replicas on the servers in Lost are dropped.
	Survivor ServerID
	Lost     []ServerID
	// Has is the last entry that the survivor has. Known is the last one that any replica is known to have applied
	// since the MDS started. The changes between the two are lost, and possibly later ones too.
	Has, Known uint64
}

// Topology is the part of the MDS for chunkservers and operators.
type Topology interface {
	// Register adds a chunkserver to the cluster, or updates the one with its UUID.
	// ErrInvalid, also if it belongs to another cluster; ErrBusy if that one is alive at another
	// address; ErrNotFound if it was forgotten. See ServerInfo.Older.
	Register(ctx context.Context, info ServerInfo) (ServerInfo, error)
	// Heartbeat reports the state of a chunkserver and returns what it shall do.
	// ErrNotFound: register again.
	Heartbeat(ctx context.Context, r Report) (Instructions, error)
	// Servers and Copysets list the cluster, in order of their ids.
	Servers(ctx context.Context) ([]ServerInfo, error)
	Copysets(ctx context.Context) ([]CopysetInfo, error)
	// CreateCopysets creates copysets until there are n. Each new one has the given number of
	// replicas.
	CreateCopysets(ctx context.Context, n, replicas int) error
}
