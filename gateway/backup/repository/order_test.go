package repository

import (
	"errors"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const year = 365 * 24 * time.Hour

// backUpAt backs up a snapshot that was taken while the clock was off by skew. name gives the Ref.
func (r *rig) backUpAt(version uint32, skew time.Duration, name func(series string, of Snapshot) Ref) *Manifest {
	of := Snapshot{Volume: "v", Name: "s", ID: backend.VolumeID(1).At(version), Time: time.Now().Add(skew - time.Hour + time.Duration(version)*time.Second), Size: r.size}
	r.snapshots[of.ID] = &image{rig: r, blocks: maps.Clone(r.blocks)}
	ref := name(SeriesOf("here", backend.VolumeInfo{ID: 1}), of)
	return must(r.repo.Write(r.t.Context(), ref, of, r.snapshots[of.ID], r, WritePoint{}))
}

func (r *rig) next(fresh bool) func(string, Snapshot) Ref {
	return func(series string, of Snapshot) Ref {
		return must(r.repo.NextRef(r.t.Context(), series, of, fresh, fresh))
	}
}

func (r *rig) wantLatest(m *Manifest) {
	r.t.Helper()
	if ref, err := r.repo.Find(r.t.Context(), "here", "v/latest"); err != nil || ref.ID != m.ID {
		r.t.Errorf("latest is %s (%v), want %s", ref.ID, err, m.ID)
	}
}

func TestBackupsKeepTheirOrderWhateverTheClockSays(t *testing.T) {
	for _, skews := range [][]time.Duration{{0, 0, 0}, {year, 0, 0}, {0, -year, 0}, {0, 0, -year}, {2 * year, year, 0, -year, year}} {
		for _, fresh := range []bool{true, false} {
			r := newRig(t, 1)
			var made []string
			for i, skew := range skews {
				r.write(int64(i)*frameSize, frameSize)
				m := r.backUpAt(uint32(i+1), skew, r.next(fresh))
				made = append(made, m.ID)
				r.wantLatest(m)
				if m.AddedBytes() >= 2*frameSize {
					t.Errorf("clocks %v: backup %d sent %d bytes for one frame", skews, i, m.AddedBytes())
				}
			}
			refs := must(r.repo.List(t.Context()))
			if !slices.EqualFunc(refs, made, func(f Ref, id string) bool {
				return f.ID == id && f.Scheduled() == fresh && time.Since(f.Begun()) < time.Hour
			}) {
				t.Errorf("clocks %v: the list is %v, want %v", skews, refs, made)
			}
		}
	}
}

func TestALateBackupOfAnOldSnapshotIsNotTheLatest(t *testing.T) {
	r := newRig(t, 0)
	newer := r.backUpAt(2, 0, r.next(false))
	r.backUpAt(1, 0, r.next(false))
	r.wantLatest(newer)
}

func TestLatestIsNotGuessedAmongBackupsWithoutEras(t *testing.T) {
	r := newRig(t, 0)
	byClock := func(series string, of Snapshot) Ref { return r.repo.newRef(series, of, false) }
	r.backUpAt(1, 0, byClock)
	r.wantLatest(r.backUpAt(2, year, byClock))
	r.backUpAt(3, 0, byClock)
	if _, err := r.repo.Find(t.Context(), "here", "v/latest"); !errors.Is(err, backend.ErrInvalid) {
		t.Errorf("latest: %v", err)
	}
	r.wantLatest(r.backUpAt(4, 0, r.next(true)))
}
