package pairing

import (
	"crypto/rand"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// Snapshot identifies the same contents at both sites, by the name and the time that travel with them. Versions cannot:
// they differ between stores, and repeat after a restore of the metadata.
type Snapshot struct {
	Name string `json:"name"`
	// Time is in Unix nanoseconds.
	Time int64 `json:"time"`
}

// SnapshotOf returns the identity of a snapshot.
func SnapshotOf(v backend.VolumeInfo) Snapshot {
	_, name, _ := backend.SplitSnapshot(v.Name)
	return Snapshot{name, v.CreatedAt.UnixNano()}
}

// Alias is the snapshot under the name that it gets where a different one has its own.
func (s Snapshot) Alias() Snapshot {
	suffix := time.Unix(0, s.Time).UTC().Format("_20060102-150405.000")
	return Snapshot{fmt.Sprintf("%.80s%s", strings.TrimSuffix(s.Name, suffix), suffix), s.Time}
}

// Is says whether two snapshots have the same contents.
func (s Snapshot) Is(other Snapshot) bool { return s.Time == other.Time && s.Alias() == other.Alias() }

// In says whether a list has the snapshot.
func (s Snapshot) In(list []Snapshot) bool { return slices.ContainsFunc(list, s.Is) }

// NewName returns a name for a snapshot that no other site chooses, even with the same clock.
func NewName(kind string, now time.Time) string {
	return kind + now.UTC().Format("-20060102-150405-") + strings.ToLower(rand.Text()[:6])
}

// The kinds of names are for a round, for the state that a site has given up, for what a lazy copy reads, and for what
// an export or another copy reads.
const KindRound, KindDiverged, KindPin, KindLent = "mirror", "diverged", "lazy-copy", "temporary"

// KindBackup begins the name of a snapshot that was made for a backup.
const KindBackup = "backup"

const nameEnd = `-\d{8}-\d{6}-[a-z2-7]{6}$`

var roundName, pinName = regexp.MustCompile(`^` + KindRound + nameEnd), regexp.MustCompile(KindPin + nameEnd)

var lentName = regexp.MustCompile(`^` + KindLent + nameEnd)

// IsPin says whether the name of a snapshot or a clone is that of the source of a lazy copy.
func IsPin(name string) bool { return pinName.MatchString(name) }

// Travels says whether copies and mirrors carry the snapshot. They leave out those that only serve another transfer.
func (s Snapshot) Travels() bool {
	return !s.IsRound() && !IsPin(s.Name) && !lentName.MatchString(s.Name)
}

// IsRound says whether a mirror has made the snapshot for itself.
func (s Snapshot) IsRound() bool { return roundName.MatchString(s.Name) }

// SealName is the name under which the present worker makes snapshots that stay hidden until Update.Seal.
func (r Record) SealName() string { return "sealing-" + r.Worker }

// IsSealName says whether a name is the SealName of any worker.
func IsSealName(name string) bool {
	worker, is := strings.CutPrefix(name, "sealing-")
	return is && ValidID(worker)
}

// Pins says whether a snapshot must stay, because clients see it or the next round may begin at it.
func (r Record) Pins(id backend.VolumeID, s Snapshot) bool {
	volume, version := id.Split()
	i := slices.IndexFunc(r.Members, func(m Member) bool { return m.Volume == volume })
	if i < 0 {
		return false
	}
	// A site that has yielded does not know which of its earlier rounds the other one has.
	fromBefore := r.State == Yielded && !slices.Contains(r.Members[i].Shared, version)
	return version == r.Members[i].Shown || s.IsRound() && (s.Name == r.Pending.Name || fromBefore)
}
