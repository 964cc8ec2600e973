package backend

import (
	"errors"
	"fmt"
	"io/fs"
)

// Errors of Chunks and Meta. Layers wrap them with %w, and callers test them with errors.Is. Each
// protocol has one table that maps them to its own errors.
var (
	// ErrInvalid: the request breaks a rule. A retry fails too.
	ErrInvalid = fs.ErrInvalid
	// ErrNotFound: no such volume, segment or directory.
	ErrNotFound = errors.New("not found")
	// ErrExists: the name is taken.
	ErrExists = errors.New("already exists")
	// ErrBusy: the volume is open, or a directory is not empty.
	ErrBusy = errors.New("busy")
	// ErrConflict: the record has changed since the caller read it. Nothing was done; read it
	// again.
	ErrConflict = errors.New("changed by somebody else since it was read")
	// ErrStaleEpoch: a newer open owns the volume. The caller has lost it, and a retry fails too.
	ErrStaleEpoch = errors.New("volume was opened elsewhere since (stale epoch)")
	// ErrNoSpace: the disk is full. The operation may have been done in part. A later retry may
	// succeed.
	ErrNoSpace = errors.New("no space left on the chunk store's disk")
	// ErrChecksum: stored data does not match its checksum. The data is not
	// returned.
	ErrChecksum = errors.New("stored data does not match its checksum")
	// ErrIO: the disk failed. After a failed flush, every later flush of the same chunk fails too,
	// since the data is lost.
	ErrIO = errors.New("input/output error")
	// ErrNotSupported: the backend cannot do this, or not as fast as FlagFastZero demands. Nothing
	// was done.
	ErrNotSupported = errors.New("operation not supported")
	// ErrReadOnly: a change of something that can only be read.
	ErrReadOnly = errors.New("read-only")
	// ErrDenied: the caller's certificate, token or grant does not allow this. Nothing was done.
	ErrDenied = errors.New("not allowed")
	// ErrClosed: the volume or the backend is closed. Nothing was done.
	ErrClosed = errors.New("closed")

	// The errors below are for Replicas. After each, the operation can be sent again.

	// ErrNotLeader: the chunkserver does not lead the copyset. Nothing was done. A *NotLeaderError
	// may name the leader.
	ErrNotLeader = errors.New("not the leader of the copyset")
	// ErrNoCopyset: the chunkserver has no replica of the copyset. Nothing was done. Ask Meta for
	// the copyset's peers again.
	ErrNoCopyset = errors.New("copyset is not on this chunkserver")
	// ErrOverload: the chunkserver has too much to do. Nothing was done. Back off.
	ErrOverload = errors.New("chunkserver is overloaded")
	// ErrUnreachable: the chunkserver cannot be reached. Nothing was done. Meta returns it if no
	// MDS answers; then the call may have been done.
	ErrUnreachable = errors.New("unreachable")
	// ErrOutcomeUnknown: after the operation was sent, the connection or the leadership was lost,
	// or the operation was cancelled. It may have been done, or may still be done. Send it again
	// with the same Seq.
	ErrOutcomeUnknown = errors.New("outcome unknown")
)

// NotLeaderError is an ErrNotLeader that may name the leader.
type NotLeaderError struct {
	Copyset CopysetID
	// Leader is the leader in Term, 0 for unknown.
	Leader ServerID
	Term   uint64
}

func (e *NotLeaderError) Error() string {
	if e.Leader == 0 {
		return fmt.Sprintf("%v: %v has no known leader in term %d", ErrNotLeader, e.Copyset, e.Term)
	}
	return fmt.Sprintf("%v: %v is led by %v in term %d", ErrNotLeader, e.Copyset, e.Leader, e.Term)
}

// Unwrap makes errors.Is(err, ErrNotLeader) hold.
func (e *NotLeaderError) Unwrap() error { return ErrNotLeader }

// OtherMDSError is the ErrClosed of an MDS that has others beside it: another one leads, and serves.
type OtherMDSError struct {
	// Address of the leader in Term, for clients; "" while none is known.
	Address string
	Term    uint64
}

func (e *OtherMDSError) Error() string {
	if e.Address == "" {
		return fmt.Sprintf("no MDS leads at the moment, the last term was %d: are most of them running?", e.Term)
	}
	return fmt.Sprintf("this MDS does not lead: the one at %s does, in term %d", e.Address, e.Term)
}

// Unwrap makes errors.Is(err, ErrClosed) hold: nothing was done, and clients ask the next MDS.
func (e *OtherMDSError) Unwrap() error { return ErrClosed }
