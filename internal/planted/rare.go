package planted

// This file lets the cluster simulation see into the product, and does nothing without the build tag planted.
//
// A simulation that passes says nothing about code that it never ran. So a branch that only an unusual fault reaches is
// marked as a RarePath, and a campaign fails if too few of its seeds reach it. Likewise, a checker that never fails may
// be blind. So a fixed fault stays in the code as a Bug, which a test plants to see that the simulation finds it.

// RarePath is a marked branch. Declare it as a package variable beside the code, so that it is known even if it is
// never reached.
type RarePath struct {
	name string
}

// SimulatedSize returns a size that has no option: the usual one, or in the simulation a small one that costs less.
func SimulatedSize(usual, small int64) int64 {
	if Simulating() {
		return small
	}
	return usual
}

// Bug is a fault that tests can put back into the product.
type Bug int32

const (
	// NoBug is the product as it is.
	NoBug Bug = iota
	// ForgetCloneBase makes a leader refuse a write to part of a block, in a chunk that a flattened clone has outside
	// its layers. Only a gateway of release 2 or 3 creates such a chunk: it zeroes without backend.FlagClone.
	ForgetCloneBase
	// CatchUpNeedsEveryFile makes a catch-up fail if its source cannot export one of the chunk files.
	CatchUpNeedsEveryFile
	// ForgetChanges makes a replica forget which blocks have changed, so that every catch-up compares all data.
	ForgetChanges
	// TrustLease makes a leader answer every read under its lease alone.
	TrustLease
	// ServeUnverified makes a replica serve a block that fails its checksum after a crash, if no peer can judge it.
	ServeUnverified
	// DropLogTail makes a replica vote as usual after it has dropped a last write to its log that was not whole.
	DropLogTail
	// ReadBehind makes a follower serve a read although it has not applied the change that the read must see.
	ReadBehind
	// ReadCutOff makes a follower serve reads although it does not hear from its leader.
	ReadCutOff
	// SwitchChanged makes a move switch a segment of a batch although a client has changed it since the copysets were asked.
	SwitchChanged
)
