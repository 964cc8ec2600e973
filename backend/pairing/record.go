package pairing

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// Prefix is the start of the key of a record. The id of the mirror follows it.
	Prefix = "mirror/"
	// Format is the version of a Record.
	Format = 1
	// MaxMembers bounds the volumes of one mirror, so that the list of all their snapshots fits into one message.
	MaxMembers = 32
	// minEvery and maxEvery bound the time between two rounds.
	minEvery, maxEvery = time.Second, 30 * 24 * time.Hour
)

// State is the role of a site. In all states except Primary, clients cannot write, and see the snapshots in
// Member.Shown.
type State string

const (
	// Primary is the site whose clients write, and which sends rounds.
	Primary State = "primary"
	// Releasing is a former primary that has sent its last round, and has yet to tell the other site that it was the
	// last.
	Releasing State = "releasing"
	// Secondary takes the rounds that continue the one which it shows.
	Secondary State = "secondary"
	// Released is a secondary that has everything that the other site has written, and may be promoted without force.
	Released State = "released"
	// Yielded is a secondary after a forced demotion. Its own state is saved as a snapshot, so it takes a round of any
	// history.
	Yielded State = "yielded"
	// Doubtful is a secondary after a restore of the metadata. Its volumes may hold writes that no snapshot has.
	Doubtful State = "doubtful"
	// Promoting is a site that is being promoted or removed. It takes no more rounds, and discards the unfinished one.
	Promoting State = "promoting"
)

// Receives says whether a site in this state takes rounds.
func (s State) Receives() bool {
	return s == Releasing || s == Secondary || s == Released || s == Yielded
}

// Record is one site's part of a mirror.
type Record struct {
	Format int `json:"format"`
	// ID is random, and the same at both sites. So is the order of the Members.
	ID      string   `json:"id"`
	State   State    `json:"state"`
	Members []Member `json:"members"`
	// Peer is where this site sends rounds while it is the primary. Every and BPS are their interval and their rate limit.
	Peer  Peer          `json:"peer,omitzero"`
	Every time.Duration `json:"every"`
	BPS   int64         `json:"bps,omitempty"`
	// Pending is the round that the primary has begun and the secondary has not yet confirmed.
	Pending Round `json:"pending,omitzero"`
	// AsOf is a time by the primary's clock. The secondary has every write that was acknowledged before it.
	AsOf time.Time `json:"as_of,omitzero"`
	// Fresh is that time by this site's clock. During the first copy, it is the time of the last progress.
	Fresh time.Time `json:"fresh,omitzero"`
	// Tried is when the last round began.
	Tried time.Time `json:"tried,omitzero"`
	// Sent is how many bytes that round has sent.
	Sent int64 `json:"sent,omitempty"`
	// Error says why that round has failed, or is "".
	Error string `json:"error,omitempty"`
	// Refused says that only a command can clear the error.
	Refused bool `json:"refused,omitempty"`
	// DryRun says that a round has failed because of a damaged block or a full secondary. The next round is then read
	// and measured before any of it is sent.
	DryRun bool `json:"dry_run,omitempty"`
	// Pause is how long that next round waits, or 0.
	Pause time.Duration `json:"pause,omitempty"`
	// Lacking names some of the snapshots of Member.Omitted.
	Lacking []string `json:"lacking,omitempty"`
	// WayBack is the secondary's last report of why its address of the primary does not work, or "".
	WayBack string `json:"way_back,omitempty"`
	// Other is what the other site has last reported about itself.
	Other Contact `json:"other,omitzero"`
	// Worker is the random token of the round or command that works on the mirror now, or "".
	Worker string `json:"worker,omitempty"`
	// Gateway names the gateway of the present or the last worker.
	Gateway string `json:"gateway,omitempty"`
	// Nonce is new in each update, so that the MDS recognizes the retry of an update whose answer was lost.
	Nonce string `json:"nonce,omitempty"`
}

// Contact is what a site learns from the connections of the other one.
type Contact struct {
	// Rival says that both sites are primaries.
	Rival bool `json:"rival,omitempty"`
	// Expires is when the certificate with which the other site connects expires, in Unix seconds, or 0.
	Expires int64 `json:"expires,omitempty"`
}

// Member is a volume of a mirror.
type Member struct {
	Volume backend.VolumeID `json:"volume"`
	// Name is kept up to date by the MDS.
	Name string `json:"name"`
	// Shown is the version of the snapshot of the last complete round, or 0.
	Shown uint32 `json:"shown,omitempty"`
	// Shared has the versions of the snapshots that both sites have had. A secondary removes such a snapshot once the
	// primary has removed it.
	Shared []uint32 `json:"shared,omitempty"`
	// Omitted has the versions of the snapshots that the primary does not send, because they cannot be read or the
	// secondary has too many.
	Omitted []uint32 `json:"omitted,omitempty"`
	// Equals is the version of a snapshot that a secondary's volume is known to equal, or 0.
	Equals uint32 `json:"equals,omitempty"`
	// Partial says what the volume of a secondary holds while a snapshot arrives.
	Partial Partial `json:"partial,omitzero"`
}

// Partial describes a volume that durably holds the snapshot Of up to the offset Next. Beyond Next, each block is either
// as in Of or as in Base. A zero Base stands for an empty volume.
type Partial struct {
	Of   Snapshot `json:"of"`
	Base Snapshot `json:"base,omitzero"`
	Next int64    `json:"next,omitempty"`
}

// Round is a snapshot of all members, which has every write that was acknowledged before AsOf.
type Round struct {
	Name string    `json:"name"`
	AsOf time.Time `json:"as_of"`
}

// Peer says how to reach the other site.
type Peer struct {
	// Gateways are NBD URIs without an export. They are tried in turn.
	Gateways []string `json:"gateways"`
	// Host is the only machine from which those URIs reach the other site, or "" if any can.
	Host string `json:"host,omitempty"`
	// Names and Pool describe the volumes at the other site.
	Names []string `json:"names"`
	Pool  string   `json:"pool,omitempty"`
	// Plaintext allows plain secondaries of encrypted volumes, and links without TLS.
	Plaintext bool `json:"plaintext,omitempty"`
	// Answered says that the other site has had the volumes at some time, so they are not created again.
	Answered bool `json:"answered,omitempty"`
	// Certificate and Key identify this site, and Authority verifies the other one. All are in PEM.
	Certificate string `json:"certificate,omitempty"`
	Key         string `json:"key,omitempty"`
	Authority   string `json:"authority,omitempty"`
}

// ValidID says whether a text can be the id of a mirror.
func ValidID(id string) bool {
	return len(id) >= 16 && len(id) <= 64 && strings.Trim(id, "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567") == ""
}

// Check returns backend.ErrInvalid for a record that cannot be stored.
func (r Record) Check() error {
	switch {
	case len(r.Members) == 0 || len(r.Members) > MaxMembers:
		return fmt.Errorf("%w: a mirror has 1 to %d volumes", backend.ErrInvalid, MaxMembers)
	case r.Every < minEvery || r.Every > maxEvery:
		return fmt.Errorf("%w: --every is %v: give %v to %.0fh", backend.ErrInvalid, r.Every, minEvery, maxEvery.Hours())
	case r.Format != Format, !ValidID(r.ID), r.BPS < 0, len(r.Peer.Gateways) > 0 && len(r.Peer.Names) != len(r.Members),
		!r.State.Receives() && r.State != Primary && r.State != Doubtful && r.State != Promoting:
		return fmt.Errorf("%w: the description of the mirror is malformed", backend.ErrInvalid)
	}
	return nil
}

// Decode reads a stored record.
func Decode(stored backend.Record) (r Record, _ error) {
	if len(stored.Data) > backend.MaxRecordData || json.Unmarshal(stored.Data, &r) != nil || r.Check() != nil || Prefix+r.ID != stored.Key {
		return Record{}, fmt.Errorf("%w: the record %s is damaged, or of a newer release: upgrade this program", backend.ErrNotSupported, stored.Key)
	}
	return r, nil
}

// Whole says whether each volume has a snapshot of a complete round.
func (r Record) Whole() bool {
	return !slices.ContainsFunc(r.Members, func(m Member) bool { return m.Shown == 0 })
}

// Names lists the volumes.
func (r Record) Names() (all []string) {
	for _, m := range r.Members {
		all = append(all, m.Name)
	}
	return all
}
