package attach

import (
	"context"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// Kind says what uses a volume. It is only shown to users.
type Kind string

// The kinds of attachments.
const (
	Device  Kind = "device"
	NBD     Kind = "nbd"
	Guest   Kind = "guest"
	Unit    Kind = "unit"
	Task    Kind = "task"
	Library Kind = "library"
	// Unknown stands for the clients of a gateway that an MDS has not heard from since its start.
	Unknown Kind = "client"
)

// Claim says when an attachment makes its gateway the owner of the volume.
type Claim uint8

const (
	// AtOnce fails with backend.ErrBusy while another gateway owns the volume.
	AtOnce Claim = iota
	// AtOnceOrUnseen is AtOnce, but waits for the first write on a backend where an open may fence a client that no
	// gateway can see.
	AtOnceOrUnseen
	// ByWriting opens a volume that is known to be free. Otherwise the first write takes the volume over.
	ByWriting
	// IfRestored is for a reader that must get an answer from restored metadata too, which needs an open.
	IfRestored
	// Never is for a reader.
	Never
)

// Policy is all in which attachments differ.
type Policy struct {
	Claim Claim
	// Pins keeps a write through another gateway from taking the volume over.
	Pins bool
	// Migrates undoes the Pins of the other attachments at the same gateway, and makes a takeover no problem until a
	// request fails.
	Migrates bool
	// Caches makes the client a writer from the start if its gateway owns the volume, as a kernel with its page cache is.
	Caches bool
	// Sole is for a client that does not share the volume with another such client, even at the same gateway.
	Sole bool
	// Ends makes the attachment end when the volume is opened elsewhere. Its user has its own way to go on.
	Ends bool
	// Multipath lets another gateway take the volume as soon as this one fails.
	Multipath bool
}

// The policies that several users share.
var (
	// Disk is for a client that needs this very gateway to own the volume.
	Disk = Policy{Pins: true, Caches: true}
	// Roaming is for a client that may be the destination of a live migration.
	Roaming = Policy{Claim: ByWriting}
	// Reader is for a client that neither fences a writer nor keeps one out.
	Reader = Policy{Claim: Never}
	// SharedUnit and LocalUnit are for a unit of a target that other gateways serve too, or do not.
	SharedUnit = Policy{Pins: true, Ends: true, Multipath: true}
	LocalUnit  = Policy{Claim: AtOnceOrUnseen, Pins: true, Ends: true}
	// Work is for a task that changes what the volume holds.
	Work = Policy{Pins: true, Caches: true, Ends: true}
)

// Request asks for an attachment.
type Request struct {
	// Volume is the name of a volume or a snapshot.
	Volume string
	// Identity, if known, refuses another volume that has got the name, with ErrReplaced.
	Identity Identity
	// Granted, if set, refuses all but the volume with this id and its snapshots, with ErrReplaced.
	Granted backend.VolumeID
	Policy
	Kind Kind
	// Client names the client to users, and may be empty.
	Client string
	// Key, if set, is the same for all connections of one client. They have one cache, so they share one attachment.
	Key string
	// Writer is set for a client that brings no stamp when it connects anew. If it is outdated, Attach fails with a *Refusal.
	Writer Writer
	// HasHost says whether a host has a session with a unit.
	HasHost func(name string) bool
	// Stamp is that of the client's earlier attachment. If it is outdated, Attach fails with ErrOutdated.
	Stamp Stamp
	// KeepIfOutdated makes Attach return an attachment in the state Outdated instead. A client that was disconnected would come
	// back without its stamp.
	KeepIfOutdated bool
	// FenceAfterRestore makes that stamp outdated if restored metadata have forgotten the open under which it was given.
	FenceAfterRestore bool
	// Remember, if set, stores a stamp where the client's next gateway finds it, unless a higher one is there. If it
	// fails before the client's first write, so does that write. It may be called concurrently.
	Remember func(context.Context, Stamp) error
	// Refusal, if set, makes the attachment the only one at its gateway, and is the error for all others.
	Refusal error
	// Rollback opens a volume that is being rolled back, or is about to be.
	Rollback bool
	// From, if set, takes the volume from another gateway that has it open under this epoch.
	From backend.Epoch
	// Again, if set, is told of each attempt that has failed, and says whether to make another.
	Again func(error) bool
}

// Attachment is what a front end can learn of an attachment and tell it, apart from requests. Only Size and Enter wait.
type Attachment interface {
	State() State
	// Stamp returns what the client's next gateway must be shown.
	Stamp() Stamp
	// Return shows a stamp after the attachment was made. No request may be served before it.
	Return(Stamp)
	// Expect says that the client will come back after it has been released.
	Expect()
	// Goodbye says whether its Writer leaves for good when it is released.
	Goodbye(said bool)
	// Enter must succeed before a host reads from a unit, and with writes before it writes. It returns a *Refusal for a
	// host that is outdated.
	Enter(ctx context.Context, host Applicant, writes bool) error
	// Movable says that no client of the volume needs this very gateway to own it.
	Movable() bool
	// Stalled says whether requests have got no answer for some time, and from which copysets unless it is the MDS.
	Stalled(time.Duration) ([]backend.CopysetID, bool)
	// CutOff says whether a copyset has given no answer for some time, and the MDS gives none either.
	CutOff(time.Duration) bool
	// Succeeds says that no open lies between the one with an epoch and that of the client.
	Succeeds(backend.Epoch) bool
	// Lose fails the requests of the client's open, because a newer one is known.
	Lose()
	// Size asks the MDS briefly whether the volume has grown, and returns its size.
	Size(context.Context) int64
}

// Self describes a gateway to its front ends.
type Self struct {
	// Name is that under which it owns volumes.
	Name     string
	ReadOnly bool
	Meta     backend.Meta
}

// Stamp is what a client keeps of having been a volume's writer: the epoch of the last open under which it was. It
// is 0 for a client that has not written. The stamps of one client only grow.
type Stamp uint64

// OutdatedStamp is the stamp of a client in the state Outdated.
const OutdatedStamp Stamp = math.MaxUint64

var (
	// ErrOutdated is the error of all requests of a client in the state Outdated.
	ErrOutdated = fmt.Errorf("%w: another writer has had the volume, so what this client has cached is outdated", backend.ErrStaleEpoch)
	// ErrReplaced says that a name does not lead to the volume that the client had.
	ErrReplaced = fmt.Errorf("%w: the client's volume was removed or renamed, and another has its name", backend.ErrNotFound)
)

// Identity tells a volume from every other one, whatever their names. A field that is zero is not known.
type Identity struct {
	Cluster string
	Volume  backend.VolumeID
}

// String returns the form that front ends store and send.
func (i Identity) String() string { return fmt.Sprintf("%s/%d", i.Cluster, uint64(i.Volume)) }

// ParseIdentity undoes String. The empty text matches every volume, and other malformed text matches none.
func ParseIdentity(text string) Identity {
	at := strings.LastIndexByte(text, '/')
	id, err := strconv.ParseUint(text[at+1:], 10, 64)
	if text != "" && (at < 0 || err != nil || id == 0) {
		id = math.MaxUint64
	}
	return Identity{text[:max(at, 0)], backend.VolumeID(id)}
}
