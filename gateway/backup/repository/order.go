package repository

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// A backup's ID begins with the time of its snapshot. One date in the future would mislead "latest", retention and the
// choice of the next base. Snapshot ids cannot replace the time, since they go back when metadata are restored.
//
// So backups are ordered by era, and then by ID, which needs only a listing. The era is 0, and not written, as long as
// the clock only goes forward. A new backup that would sort before an older one begins the next era, with the suffix
// -e1, -e2 and so on. A list of several volumes shows later eras last.
const eraMark = "-e"

// parts returns the time at which the backup began, in base 36, and its era.
func (f Ref) parts() (begun string, era int) {
	begun, mark, _ := strings.Cut(strings.TrimSuffix(f.ID[len(timeLayout)+1:], scheduledMark), eraMark)
	if mark != "" {
		era, _ = strconv.Atoi(mark)
	}
	return begun, era
}

func (f Ref) era() int {
	_, era := f.parts()
	return era
}

// inEra returns f, which must be of era 0, in the given era.
func (f Ref) inEra(era int) Ref {
	if era > 0 {
		id, _ := strings.CutSuffix(f.ID, scheduledMark)
		f.ID = id + eraMark + strconv.Itoa(era) + f.ID[len(id):]
	}
	return f
}

func compareRefs(a, b Ref) int {
	return cmp.Or(cmp.Compare(a.era(), b.era()), strings.Compare(a.ID, b.ID))
}

// NextRef names a new backup so that it follows the backups of older snapshots, whatever the clocks
// said. fresh says that the snapshot was just taken, so none is newer.
func (r *Repository) NextRef(ctx context.Context, series string, s Snapshot, scheduled, fresh bool) (Ref, error) {
	ref := r.newRef(series, s, scheduled)
	refs, err := r.listRelated(ctx, series, ref.NameHash)
	if err != nil || len(refs) == 0 {
		return ref, err
	}
	last := refs[len(refs)-1]
	era := last.era()
	if compareRefs(ref.inEra(era), last) > 0 {
		return ref.inEra(era), nil
	}
	if !fresh {
		m, err := r.Manifest(ctx, last)
		if err != nil && !isLost(err) {
			return ref, err
		}
		// IDs of volumes, and of the snapshots of a volume, only increase, so they show which snapshot is newer.
		fresh = err == nil && sameCluster(last.Series, series) && isNewer(s, m.Snapshot)
	}
	if fresh {
		era++
	}
	return ref.inEra(era), nil
}

func sameCluster(a, b string) bool {
	maker, _, _ := strings.Cut(a, "-")
	return strings.HasPrefix(b, maker)
}

func isNewer(a, b Snapshot) bool {
	volumeA, versionA := a.ID.Split()
	volumeB, versionB := b.ID.Split()
	return cmp.Or(cmp.Compare(volumeA, volumeB), cmp.Compare(versionA, versionB)) > 0
}

// checkNewest refuses the last of refs if it is dated in the future, and another one is of a later snapshot. Such
// backups can come from releases without eras.
func (r *Repository) checkNewest(ctx context.Context, refs []Ref) error {
	last, now := refs[len(refs)-1], time.Now()
	if !last.Time().After(now) {
		return nil
	}
	for _, ref := range slices.Backward(refs) {
		if ref.Series != last.Series || ref.Time().After(now) {
			continue
		}
		dated, err := r.Manifest(ctx, last)
		if err != nil {
			return err
		}
		other, err := r.Manifest(ctx, ref)
		if err == nil && isNewer(other.Snapshot, dated.Snapshot) {
			return fmt.Errorf("%w: backup %s is dated in the future, and %s is of a later snapshot: give one of these names, or make a new backup",
				backend.ErrInvalid, dated.Name(), other.Name())
		}
		if !isLost(err) {
			return err
		}
	}
	return nil
}
