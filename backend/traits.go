package backend

import (
	"context"
	"time"
)

// Traits says what a backend can do beyond Meta and Chunks, and where it does less than they promise.
// The zero value describes a backend with these two interfaces and nothing else.
type Traits struct {
	Lacks

	// The optional interfaces are nil where the backend does not have them.
	Replicas  Replicas
	Lender    Lender
	Layers    Layers
	Skimmer   Skimmer
	Reverter  Reverter
	Linker    Linker
	Surveyor  Surveyor
	Reach     Reach
	Snapshots Snapshots
	Bookmarks Bookmarks
	Locks     Locks
	Unlocker  Unlocker
	Clones    Clones
	Kept      KeptSources
	Resumer   Resumer
	Recoverer Recoverer
	Searcher  Searcher
	Pools     Pools

	Encryption Encryption
	StoreKeys  StoreKeys
	// SnapshotServer comes from a method of Meta with the same name. It is used instead of Clones, and makes the
	// snapshots that users keep.
	SnapshotServer SnapshotServer
}

// Lacks lists the promises that a backend cannot keep. Packages volume and gateway emulate what is missing, or refuse
// the request.
type Lacks struct {
	// WholeBlocks: a write must cover whole blocks of Geometry.BlockSize. Reads may have any range.
	WholeBlocks bool
	// NoTrim: the backend cannot free a part of a volume, and refuses OpTrim and OpZero. It sets
	// Op.Hole only for a chunk that does not exist.
	NoTrim bool
	// OtherWriters: programs that take no lease can allocate segments while the volume is open. So only
	// Meta.Segment can tell that a segment is a hole, also to the owner. Opening a volume may fence such a
	// program, so a gateway opens none for clients that only look or read.
	OtherWriters bool
	// DirtyHoles: a chunk that does not exist reads as zeros, but if one of the OtherWriters creates it, its unwritten
	// blocks may have any contents. So a range stays zero only if zeros were really written to it.
	DirtyHoles bool
	// AppliesRepeats: a change that is sent again is applied again, so each repetition adds to the load of a slow
	// server. Operations therefore stay with a leader for much longer before they are repeated, and the backend itself
	// must fail those on a connection that has gone silent.
	AppliesRepeats bool
	// NoRecovery: only a user who may list the recycle bin can bring volumes back from it.
	NoRecovery bool
	// NoEpochs says that the storage neither counts opens nor refuses a former owner.
	NoEpochs bool
	// WritesNeedMDS: all writes wait once no MDS has answered for some seconds.
	WritesNeedMDS bool
	// MDSFailover is how long a failover of the MDS may take, or 0 if it takes only a moment.
	MDSFailover time.Duration
}

// Limited is Chunks that declares what it lacks.
type Limited interface{ Lacks() Lacks }

// Reach is Chunks that knows which chunkservers work, but cannot be reached from here.
type Reach interface {
	Unreached(ctx context.Context) []Stall
}

// Unlocker is a Meta whose opens lock the OtherWriters out until they are closed.
type Unlocker interface {
	// Unlock ends the open of a gateway that has died, and says whether there was one. ErrBusy if the gateway runs.
	Unlock(ctx context.Context, name string) (bool, error)
}

// Recoverer is a Meta that can recover a volume for a caller who may not list the recycle bin.
type Recoverer interface {
	// RecoverNamed is Meta.RecoverVolume for the newest volume that was removed under name.
	RecoverNamed(ctx context.Context, name, newName string) (VolumeInfo, error)
}

// TraitsOf returns the traits of a backend.
func TraitsOf(meta Meta, chunks Chunks) (t Traits) {
	if limited, ok := chunks.(Limited); ok {
		t.Lacks = limited.Lacks()
	}
	t.Replicas, _ = chunks.(Replicas)
	t.Lender, _ = chunks.(Lender)
	t.Layers, _ = chunks.(Layers)
	t.Skimmer, _ = chunks.(Skimmer)
	t.Reverter, _ = chunks.(Reverter)
	t.Linker, _ = meta.(Linker)
	t.Surveyor, _ = chunks.(Surveyor)
	t.Reach, _ = chunks.(Reach)
	t.Snapshots, _ = meta.(Snapshots)
	t.Bookmarks, _ = meta.(Bookmarks)
	t.Locks, _ = meta.(Locks)
	t.Unlocker, _ = meta.(Unlocker)
	t.Clones, _ = meta.(Clones)
	t.Kept, _ = meta.(KeptSources)
	t.Resumer, _ = meta.(Resumer)
	t.Recoverer, _ = meta.(Recoverer)
	t.Searcher, _ = meta.(Searcher)
	t.Pools, _ = meta.(Pools)
	t.Encryption, _ = meta.(Encryption)
	t.StoreKeys, _ = meta.(StoreKeys)
	if m, ok := meta.(interface{ SnapshotServer() SnapshotServer }); ok {
		t.SnapshotServer = m.SnapshotServer()
	}
	return t
}
