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
	// AtOnceOrUnseen is AtOnce, except on a backend with clients that no gateway can see (CurveBS). An open could fence
	// such a client, so there the volume is opened only at the first write.
	AtOnceOrUnseen
	// ByWriting opens a volume that is known to be free. Otherwise the first write takes the volume over.
	ByWriting
	// IfRestored is for a reader that must work after a restore of the metadata too. It opens the volume only in that
	// case, because only an open finds out what a restored volume holds.
	IfRestored
	// Never is for a reader, which follows the volume without a lease.
	Never
)

// Policy has all the settings in which kinds of attachments differ.
type Policy struct {
	Claim Claim
	// Pins keeps a write through another gateway from taking the volume over.
	Pins bool
	// Migrates is for a disk that may move to another gateway. It cancels the Pins of attachments that join its export
	// later, and a takeover is not reported as a problem until a request fails.
	Migrates bool
	// Caches makes the client a writer from the start if its gateway owns the volume. It is for a client such as the
	// kernel, whose page cache is outdated by another writer even if the client has only read.
	Caches bool
	// Sole is for a client that does not share the volume with another such client, even at the same gateway.
	Sole bool
	// EndsOnTakeover makes the attachment end when the volume is opened elsewhere. The front end recovers by itself; a unit, for
	// example, forwards its commands or waits, and then attaches again.
	EndsOnTakeover bool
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
	// SharedUnit is for a unit of a target that other gateways serve too, and LocalUnit for one that only this gateway
	// serves.
	SharedUnit = Policy{Pins: true, EndsOnTakeover: true, Multipath: true}
	LocalUnit  = Policy{Claim: AtOnceOrUnseen, Pins: true, EndsOnTakeover: true}
	// Work is for a task that changes what the volume holds.
	Work = Policy{Pins: true, Caches: true, EndsOnTakeover: true}
)

// Request asks for an attachment.
type Request struct {
	// Volume is the name of a volume or a snapshot.
	Volume string
	// Identity, if known, is the volume that the client expects. If the name leads to another, Attach fails with
	// ErrReplaced.
	Identity Identity
	// Granted, if set, limits the request to the volume with this id and its snapshots. For any other, Attach fails
	// with ErrReplaced.
	Granted backend.VolumeID
	Policy
	Kind Kind
	// Client names the client to users, and may be empty.
	Client string
	// Key, if set, is the same for all connections of one client. They have one cache, so they share one attachment.
	Key string
	// Writer identifies a client that cannot show a stamp when it reconnects. If it is outdated, Attach fails with a
	// *Refusal.
	Writer Writer
	// HasHost says whether a host has a session with a unit.
	HasHost func(name string) bool
	// Stamp is the stamp from the client's earlier attachment, or 0. If it is outdated, Attach fails with ErrOutdated.
	Stamp Stamp
	// KeepIfOutdated makes Attach return an attachment in the state Outdated, instead of ErrOutdated. It is for a
	// client that would otherwise be disconnected, and come back without its stamp.
	KeepIfOutdated bool
	// FenceAfterRestore makes Stamp outdated if the metadata were restored from before the open that gave it.
	FenceAfterRestore bool
	// Remember, if set, stores a stamp where the client's next gateway finds it, unless a higher one is there. If it
	// fails before the client's first write, so does that write. It may be called concurrently.
	Remember func(context.Context, Stamp) error
	// Refusal, if set, makes the attachment the only one at its gateway, and is the error for all others.
	Refusal error
	// WaitsForSpace makes changes wait on a full store, instead of failing with ErrNoSpace.
	WaitsForSpace bool
	// Rollback opens a volume that is being rolled back, or is about to be.
	Rollback bool
	// From, if set, takes the volume from another gateway that has it open under this epoch.
	From backend.Epoch
	// Again, if set, is called with the error of each failed attempt, and returns whether to try again.
	Again func(error) bool
}

// Attachment is a front end's interface to an attachment, apart from block requests. Only Size and Enter may block.
type Attachment interface {
	State() State
	// Stamp returns the stamp that the client must show to its next gateway.
	Stamp() Stamp
	// Return shows the client's earlier stamp if that was not known at Attach. Call it before serving any request.
	Return(Stamp)
	// Expect notes that the client will come back after the attachment has been released.
	Expect()
	// Goodbye sets whether the attachment's Writer has left for good, so that the release takes it off the list of
	// writers.
	Goodbye(said bool)
	// Enter must succeed before a host reads from a unit, and again, with writes set, before it writes. It returns a
	// *Refusal if the host is outdated.
	Enter(ctx context.Context, host Applicant, writes bool) error
	// Movable says that no client of the volume needs this very gateway to own it.
	Movable() bool
	// Stalled reports whether requests have had no answer for the given time. It returns the copysets that they wait
	// for, or none if they wait for the MDS.
	Stalled(time.Duration) ([]backend.CopysetID, bool)
	// CutOff says whether a copyset has given no answer for some time, and the MDS gives none either.
	CutOff(time.Duration) bool
	// Succeeds reports whether the client's open has the given epoch, or directly follows the open that had it.
	Succeeds(backend.Epoch) bool
	// Lose fails the requests of the client's open, because the caller knows of a newer open.
	Lose()
	// Size asks the MDS briefly whether the volume has grown, and returns its size.
	Size(context.Context) int64
}

// Self describes a gateway to its front ends.
type Self struct {
	// Name is the name under which the gateway owns volumes.
	Name     string
	ReadOnly bool
	Meta     backend.Meta
}

// Stamp is the epoch of the last open under which a client was the volume's writer, or 0 if it has not written. The
// client keeps it across reconnects. A client's stamp never decreases.
type Stamp uint64

// OutdatedStamp is the stamp of a client in the state Outdated.
const OutdatedStamp Stamp = math.MaxUint64

var (
	// ErrOutdated is the error of all requests of a client in the state Outdated.
	ErrOutdated = fmt.Errorf("%w: another writer has had the volume, so what this client has cached is outdated", backend.ErrStaleEpoch)
	// ErrReplaced says that a name does not lead to the volume that the client had.
	ErrReplaced = fmt.Errorf("%w: the client's volume was removed or renamed, and another has its name", backend.ErrNotFound)
)

// Identity identifies a volume regardless of its name. A field that is zero is not known.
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
