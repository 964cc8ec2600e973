package scsi

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
)

// Options of New.
type Options struct {
	// Medium is the volume of the unit, which does not own it; nil for a unit that is in
	// standby until Activate.
	Medium Medium
	// Size and BlockSize are those of the volume, for a unit without Medium.
	Size, BlockSize int64
	// NoTrim is the NoTrim of the volume's gateway.Info, for a unit without Medium. With NoTrim, the unit is fully
	// provisioned: it has no UNMAP, no WRITE SAME with UNMAP, and no SANITIZE with BLOCK ERASE.
	NoTrim bool
	// LogicalBlock is the size of the unit's blocks, 0 for BlockSize. A medium serves any range of bytes.
	LogicalBlock int64
	// ReadOnly protects the unit, even where the medium could be written.
	ReadOnly bool
	// Removable lets initiators eject and load the medium.
	Removable bool
	// SingleID leaves out the T10 identifier and the name string. Of these and a locally assigned NAA, udev's scsi_id prefers
	// the NAA, but the kernel and sg3_utils do not, so programs on one host disagree about the WWID.
	SingleID bool
	// PhysicalBlock is the size that READ CAPACITY(16) reports: BlockSize, or
	// backend.ChecksumBlock, which is the default. Some initiators refuse a unit whose
	// physical blocks are larger than its logical ones.
	PhysicalBlock int64
	// Identity is the string from which the unit's identifiers are derived, for example the ids of cluster and volume.
	// It must be the same on all paths to a volume, and never be used for another volume.
	Identity string
	// Groups are the target port groups. A unit without groups reports no access states.
	// While the unit has no medium it reports standby for active groups.
	Groups []PortGroup
	// OtherGroups returns the groups of the other gateways as they are now. It must not block, and may be nil.
	OtherGroups func() []PortGroup
	// PortsElsewhere says that the target has ports which are not in Groups. A REGISTER for
	// all ports is refused then.
	PortsElsewhere bool
	// Enforced reports whether the gateway that owns the volume enforces this version of the reservations, or a newer
	// one. nil means that it always does. A PERSISTENT RESERVE OUT polls it and succeeds only after a yes, because an
	// initiator that fences another relies on that. Enforced may wait for the metadata until ctx ends.
	Enforced func(ctx context.Context, version uint64) bool
	// SanitizeRate bounds what SANITIZE overwrites in a second, in bytes; 0 for
	// 128 MiB.
	SanitizeRate int64
	// Lost is called, once for each medium, when a request shows that another gateway has
	// taken the volume. Deactivate is to follow. Lost must not block, nor call the unit.
	Lost func()
	// Wanted is called when a read or a write arrives in standby. It must not block, and may be nil.
	Wanted func()
	// Busy is called when a SANITIZE begins, and the function that it returns is called at the end. A SANITIZE continues
	// without any nexus until the unit is closed. Busy may be nil.
	Busy func() (over func())
	// Reservations keeps the persistent reservations; nil for a store of the
	// unit's own, in memory.
	Reservations ReservationStore
}

// Unit is one logical unit. All methods may be called concurrently.
type Unit struct {
	medium      atomic.Pointer[medium] // nil while there is no medium
	names       names
	enforced    func(context.Context, uint64) bool
	lost        func()
	wanted      func()
	otherGroups func() []PortGroup
	offered     atomic.Bool // see Offer
	busy        func() func()
	protected   bool
	elsewhere   bool // Options.PortsElsewhere
	removable   bool
	singleID    bool
	ejected     atomic.Bool // the medium is ejected; changed with mu held
	physical    int64
	absent      bool // NewAbsent
	blockSize   int64
	mediumBlock int64 // Options.BlockSize
	noTrim      bool
	size        atomic.Int64 // as last seen

	worker   *worker
	sanitize sanitizer
	// Three pools of scratch memory: scratch is for short commands that others may wait for, and bulk for long ones. A
	// command that holds memory from either never waits for a range lock. A copy does, so it uses copyRoom.
	scratch, bulk, copyRoom scratchRoom
	ranges                  rangeLock

	ctx        context.Context // ends waits for metadata
	cancel     context.CancelFunc
	background sync.WaitGroup

	// Settings of the mode pages that every command looks at.
	descriptorSense, writeThrough, softProtect atomic.Bool

	reservations ReservationStore
	changing     sync.Mutex // one change of the reservations at a time
	// aborting counts the nexuses whose commands a preemption is ending.
	aborting atomic.Int64

	mu      sync.Mutex // guards all below
	nexuses []*Nexus
	// detached has the detached nexuses that still have commands executing.
	detached []*Nexus
	groups   []PortGroup
	// reserved is the nexus that holds a RESERVE(6 or 10).
	reserved *Nexus
	persist  reservations
	// ejecting says that an eject is waiting for earlier commands.
	ejecting bool
	// movers has the load and eject commands that wait for that eject.
	movers []*Command
}

// New returns a unit. Close it.
func New(ctx context.Context, o Options) (*Unit, error) {
	if o.Medium != nil {
		info := o.Medium.Info()
		o.Size, o.BlockSize, o.NoTrim = info.Size, info.BlockSize, info.NoTrim
	}
	mediumBlock := o.BlockSize
	o.BlockSize = cmp.Or(o.LogicalBlock, o.BlockSize)
	if o.BlockSize <= 0 || o.Size <= 0 {
		return nil, fmt.Errorf("%w: unit of %d bytes in blocks of %d", backend.ErrInvalid, o.Size, o.BlockSize)
	}
	o.PhysicalBlock = cmp.Or(o.PhysicalBlock, backend.ChecksumBlock)
	if o.PhysicalBlock != o.BlockSize && o.PhysicalBlock != backend.ChecksumBlock {
		return nil, fmt.Errorf("%w: physical blocks of %d bytes with logical ones of %d", backend.ErrInvalid, o.PhysicalBlock, o.BlockSize)
	}
	u := &Unit{
		names:        namesOf(o.Identity),
		enforced:     o.Enforced,
		lost:         o.Lost,
		wanted:       o.Wanted,
		otherGroups:  o.OtherGroups,
		busy:         o.Busy,
		protected:    o.ReadOnly,
		elsewhere:    o.PortsElsewhere,
		removable:    o.Removable,
		singleID:     o.SingleID,
		physical:     o.PhysicalBlock,
		blockSize:    o.BlockSize,
		mediumBlock:  mediumBlock,
		noTrim:       o.NoTrim,
		groups:       o.Groups,
		reservations: o.Reservations,
	}
	if u.enforced == nil {
		u.enforced = func(context.Context, uint64) bool { return true }
	}
	if u.busy == nil {
		u.busy = func() func() { return func() {} }
	}
	u.size.Store(u.wholeBlocks(o.Size))
	if o.Medium != nil {
		u.medium.Store(newMedium(u, o.Medium))
	}
	if u.reservations == nil {
		u.reservations = NewMemoryStore()
	}
	state, _, err := load(ctx, u.reservations)
	if err != nil {
		return nil, err
	}
	u.persist = state
	u.recallSanitize()
	u.sanitize.rate = o.SanitizeRate
	if u.sanitize.rate <= 0 {
		u.sanitize.rate = defaultSanitizeRate
	}
	u.ctx, u.cancel = context.WithCancel(context.Background())
	u.worker = startWorker(u.resumed)
	return u, nil
}

// Quit cuts a SANITIZE short, before Close.
func (u *Unit) Quit() { u.cancel() }

// Close ends the unit after its last command. It also waits for the copies of other units that use its medium.
func (u *Unit) Close() {
	u.cancel()
	left := make(chan struct{})
	u.Deactivate(func() { close(left) })
	<-left
	u.background.Wait()
	u.worker.stop()
}

// Target is what the initiator sees through a nexus beside the unit itself.
type Target interface {
	// LUNs lists the logical units for REPORT LUNS, as 8-byte LUNs.
	LUNs() []uint64
	// Units are those that EXTENDED COPY may use.
	Units() []*Unit
}

// Attach adds a path to the unit, from an initiator port to a target port. It begins with a
// unit attention. If an earlier path between the same ports still has commands in execution,
// those of the new one wait for them (gate).
func (u *Unit) Attach(initiator string, port Port, target Target) *Nexus {
	u.blocks() // report a new capacity to the existing nexuses now, and not to the new one
	n := &Nexus{unit: u, initiator: initiator, port: port, target: target}
	n.attentions.add(PowerOnReset)
	u.mu.Lock()
	defer u.mu.Unlock()
	u.awaitPredecessors(n)
	u.nexuses = append(u.nexuses, n)
	u.refreshAccess()
	return n
}

// Detach removes a path. Its commands are aborted, and end with LOGICAL UNIT NOT SUPPORTED, as
// later ones do. Its RESERVE is released; its registrations stay. done, which may be nil, is
// called once none of its commands is in execution.
func (u *Unit) Detach(n *Nexus, done func()) {
	u.mu.Lock()
	u.nexuses = slices.DeleteFunc(u.nexuses, func(p *Nexus) bool { return p == n })
	if u.reserved == n {
		u.reserved = nil
	}
	u.refreshAccess()
	over := u.detaching(n)
	u.mu.Unlock()
	n.gone.Store(true)
	n.abortAll(func() {
		over()
		if done != nil {
			done()
		}
	})
}

// LUNsChanged notifies initiators that the list of logical units has changed.
func (u *Unit) LUNsChanged() { u.notify(nil, LUNsChanged) }

// SetGroups changes the target port groups or their states.
func (u *Unit) SetGroups(groups []PortGroup) {
	u.mu.Lock()
	u.groups = groups
	u.refreshAccess()
	u.mu.Unlock()
	u.notify(nil, AccessStateChanged)
}

// notify queues a unit attention for every nexus but one.
func (u *Unit) notify(except *Nexus, code Code) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.notifyLocked(except, code)
}

func (u *Unit) notifyLocked(except *Nexus, code Code) {
	for _, n := range u.nexuses {
		if n != except {
			n.attentions.add(code)
		}
	}
}

// blocks is the capacity now. The first call after a change notifies the initiators.
func (u *Unit) blocks() uint64 {
	m := u.medium.Load()
	if m == nil {
		return uint64(u.size.Load() / u.blockSize)
	}
	size := u.wholeBlocks(m.Info().Size)
	u.setSize(size)
	return uint64(size / u.blockSize)
}

// wholeBlocks is the size of a volume, which may be any, rounded up to blocks.
func (u *Unit) wholeBlocks(size int64) int64 {
	return (size + u.blockSize - 1) / u.blockSize * u.blockSize
}

// Resized sets the size of a unit in standby: all paths to a volume must report the same. An
// active unit ignores it and asks its medium.
func (u *Unit) Resized(size int64) {
	if u.medium.Load() == nil && size > 0 {
		u.setSize(u.wholeBlocks(size))
	}
}

func (u *Unit) setSize(size int64) {
	if old := u.size.Load(); size != old && u.size.CompareAndSwap(old, size) {
		u.notify(nil, CapacityChanged)
	}
}

// refreshAccess computes what every nexus is denied. With u.mu held.
func (u *Unit) refreshAccess() {
	for _, n := range u.nexuses {
		denied := u.persist.denied(n.initiator, n.port.ID)
		if u.reserved != nil {
			denied |= accessPersist
			if u.reserved != n {
				denied |= accessRead | accessWrite | accessRegistered | accessOther | accessReserve
			}
		}
		n.denied.Store(uint32(denied))
		n.state.Store(uint32(u.stateOf(u.groups, n.port.ID)))
	}
}

// resetLocked undoes what a LOGICAL UNIT RESET undoes. With u.mu held.
func (u *Unit) resetLocked() {
	u.reserved = nil
	u.descriptorSense.Store(false)
	u.writeThrough.Store(false)
	u.softProtect.Store(false)
	for _, n := range u.nexuses {
		n.prevents = false
	}
	u.refreshAccess()
}
