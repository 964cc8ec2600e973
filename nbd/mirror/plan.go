package mirror

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/volume/copier"
)

// A round normally resumes with the same snapshots after a failure. That cannot work if it has met a damaged block, or
// if the secondary has no space for it: the snapshots would fail again, even after the user has overwritten or trimmed
// the volume. Such a round has failed permanently. Both sites drop it, and a new round replaces it. The new round first
// makes a dry run, which reads and measures its data without sending any. So while the cause lasts, the attempts neither
// load the link nor fill the secondary's disk. The price is that a dropped first copy starts over.

const (
	// pauseFactor and maxPause set the pause after a round has failed permanently: pauseFactor times the duration of
	// the attempt, but at most maxPause.
	pauseFactor = 4
	maxPause    = 15 * time.Minute
	// Once the secondary has maxSecondarySnapshots snapshots, those of users are skipped. The slots from there up to
	// backend.MaxStoredSnapshots are reserved for rounds and forced demotions.
	maxSecondarySnapshots = (backend.MaxSnapshots + backend.MaxStoredSnapshots) / 2
)

// delta is one snapshot to send: the blocks that differ between base and target, or all data of target if base is the
// zero value. member is the index of its volume in the mirror.
type delta struct {
	member       int
	target, base backend.VolumeInfo
	// room is set on the first delta of a round only. It is the space that all deltas need, or 0 without a dry run.
	room int64
}

// contentsError is the error of a round that has failed permanently and was dropped.
type contentsError struct{ error }

func (e contentsError) Unwrap() error { return e.error }

func isContentsError(err error) bool { return errors.As(err, new(contentsError)) }

// isUnreadable reports whether err means that this site cannot read a block. On a cluster only checksum errors count,
// because an IO error there comes from a request that was abandoned.
func (t *transfer) isUnreadable(err error) bool {
	badSector := errors.Is(err, backend.ErrIO) && t.Gateway.Traits().Replicas == nil
	return t.connPool.first.life.Err() == nil && (errors.Is(err, backend.ErrChecksum) || badSector)
}

// dropIfPermanent drops the round if err shows that it has failed permanently, and returns a contentsError with advice.
// It returns any other error unchanged.
func (t *transfer) dropIfPermanent(err error) error {
	cure := ""
	switch {
	case errors.Is(err, backend.ErrNoSpace):
		cure = "free space at the secondary, or trim the volume and remove its new snapshots at the primary"
	case t.isUnreadable(err):
		cure = "overwrite or trim the damaged blocks that `health` names at the primary"
	case errors.Is(err, backend.ErrChecksum):
		cure = "replace the damaged disk of the secondary if this lasts"
	}
	if cure == "" || t.drop(true) != nil {
		return err
	}
	return contentsError{fmt.Errorf("%w; %s, and the mirror goes on by itself", err, cure)}
}

// plan lists the deltas to send: for each volume of the mirror, the snapshots after the newest one that both sites have, up to that of
// the round. It omits a user's snapshot that would make the round fail, because it is unreadable or the secondary has
// too many.
func (t *transfer) plan() (all []delta, _ error) {
	r := t.record()
	omitted, room := make([][]uint32, len(t.ours)), int64(0)
	for i, ours := range t.ours {
		omitted[i] = slices.Clone(r.Members[i].Omitted)
		p, missing := delta{member: i}, ours[:slices.Index(ours, ours.named(t.round.Name))+1]
		for j, v := range slices.Backward(missing) {
			if pairing.SnapshotOf(v).In(t.theirs[i]) {
				p.base, missing = v, missing[j+1:]
				break
			}
		}
		there := len(t.theirs[i])
		for j, v := range missing {
			optional := j < len(missing)-1
			if optional && (v.Bookmark || !pairing.SnapshotOf(v).Travels() || slices.Contains(omitted[i], versionOf(v))) {
				continue
			}
			p.target = v
			bytes, err := t.dryRun(p)
			if optional && (there >= maxSecondarySnapshots || t.isUnreadable(err)) {
				t.Log.Warn("a mirror omits a snapshot", "snapshot", v.Name, "at_the_secondary", there, "error", err)
				omitted[i] = append(omitted[i], versionOf(v))
				continue
			} else if err != nil {
				return nil, err
			}
			all, p.base = append(all, p), v
			room, there = room+bytes, there+1
		}
	}
	if len(all) > 0 {
		all[0].room = room
	}
	if !r.DryRun && slices.EqualFunc(omitted, r.Members, func(now []uint32, m pairing.Member) bool { return len(now) == len(m.Omitted) }) {
		return all, nil
	}
	return all, t.commit(func(u *pairing.Update) {
		u.Record.DryRun = false
		for i := range omitted {
			u.Record.Members[i].Omitted = omitted[i]
		}
	})
}

// dryRun reads a delta and returns the size of its data. It does so only after a round has failed permanently, and
// otherwise returns 0.
func (t *transfer) dryRun(p delta) (int64, error) {
	if !t.record().DryRun {
		return 0, nil
	}
	var bytes atomic.Int64
	err := t.withJob(p, func(job copier.Job) error {
		job.Write = func(_ context.Context, data []byte, _ int64) error {
			bytes.Add(int64(len(data)))
			return nil
		}
		_, err := job.Run(t.connPool.first.life)
		return err
	})
	return bytes.Load(), err
}
