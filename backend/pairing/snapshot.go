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

// Snapshot identifies the same contents at both sites, by a name and a time that are sent with them. Versions cannot do
// that, because they differ between stores and repeat after a restore of the metadata.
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

// Alias returns the snapshot under the name that it gets at a site where a different snapshot already has its name.
func (s Snapshot) Alias() Snapshot {
	suffix := time.Unix(0, s.Time).UTC().Format("_20060102-150405.000")
	return Snapshot{fmt.Sprintf("%.80s%s", strings.TrimSuffix(s.Name, suffix), suffix), s.Time}
}

// Is reports whether two snapshots have the same contents. A snapshot and its Alias do.
func (s Snapshot) Is(other Snapshot) bool { return s.Time == other.Time && s.Alias() == other.Alias() }

// In says whether a list has the snapshot.
func (s Snapshot) In(list []Snapshot) bool { return slices.ContainsFunc(list, s.Is) }

// NewName returns a name for a snapshot. A random suffix keeps two sites from choosing the same name at the same time.
func NewName(kind string, now time.Time) string {
	return kind + now.UTC().Format("-20060102-150405-") + strings.ToLower(rand.Text()[:6])
}

// The kinds for NewName. KindRound is for a round, KindDiverged for the state that a site has discarded, KindPin for the
// source of a lazy copy, and KindLent for the source of an export or another copy.
const KindRound, KindDiverged, KindPin, KindLent = "mirror", "diverged", "lazy-copy", "temporary"

// KindBackup begins the name of a snapshot that was made for a backup.
const KindBackup = "backup"

const nameEnd = `-\d{8}-\d{6}-[a-z2-7]{6}$`

var roundName, pinName = regexp.MustCompile(`^` + KindRound + nameEnd), regexp.MustCompile(KindPin + nameEnd)

var lentName = regexp.MustCompile(`^` + KindLent + nameEnd)

// IsPin says whether the name of a snapshot or a clone is that of the source of a lazy copy.
func IsPin(name string) bool { return pinName.MatchString(name) }

// Travels reports whether copies and mirrors include the snapshot. They omit the snapshots that exist only for another
// transfer.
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

// Pins reports whether a snapshot must be kept, because clients see it or the next round may use it as its base.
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
