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

// A round with a damaged block, or one that the secondary has no room for, would fail in the same way each time, even after
// the user has overwritten or trimmed the volume. So it is dropped at both sites, and a new one takes its place. That one is
// first read through and measured, so it neither loads the link nor fills the other disk while the cause lasts.

const (
	// After such a failure, a mirror pauses for pauseFactor times as long as the attempt has taken, but at most for maxPause.
	pauseFactor = 4
	maxPause    = 15 * time.Minute
	// maxTravelled is how many snapshots a secondary can have before it gets no further one of a user. The rest is for rounds
	// and for forced demotions.
	maxTravelled = (backend.MaxSnapshots + backend.MaxStoredSnapshots) / 2
)

// delta is a snapshot to send: what differs from base or, if that is the zero value, all its data.
type delta struct {
	member   int
	of, base backend.VolumeInfo
	// room, unless it is 0, is the space that this parcel and those after it need.
	room int64
}

// contentsError is the failure of a round that was dropped, because it would fail again.
type contentsError struct{ error }

func (e contentsError) Unwrap() error { return e.error }

func isOfContents(err error) bool { return errors.As(err, new(contentsError)) }

// isUnreadable says whether an error is that of a block that this site cannot read. A cluster knows its damaged blocks by
// their checksums; its IO errors are those of requests that were given up.
func (t *transfer) isUnreadable(err error) bool {
	badSector := errors.Is(err, backend.ErrIO) && t.Gateway.Traits().Replicas == nil
	return t.connPool.first.life.Err() == nil && (errors.Is(err, backend.ErrChecksum) || badSector)
}

// replaceAfter drops the round if its contents are the cause of an error, and then adds the cure to that.
func (t *transfer) replaceAfter(err error) error {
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

// plan lists the snapshots after the newest one that both sites have, up to those of the round. It omits a snapshot of a user
// that would keep the round from arriving.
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
			p.of = v
			bytes, err := t.dryRun(p)
			if optional && (there >= maxTravelled || t.isUnreadable(err)) {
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

// dryRun reads a parcel and returns the bytes of its data, if the last round has failed by its contents.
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
