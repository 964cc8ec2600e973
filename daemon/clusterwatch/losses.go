package clusterwatch

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"time"

	"google.golang.org/grpc"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/operate/events"
)

const (
	// youngFor is how long the loss of a new volume or snapshot goes to a ring apart. To displace the record of an
	// older one, a thief would have to make thousands of them, and then wait this long.
	youngFor = 24 * time.Hour
	// lossTimeout bounds a destructive call, which its caller cannot cancel.
	lossTimeout = time.Minute
)

// These match the names of the snapshots that schedules and backups make.
var scheduledName, backupName = regexp.MustCompile(`^auto-\d{8}-\d{6}$`), regexp.MustCompile(`^` + pairing.KindBackup + `-[0-9a-f]{8}-`)

// recordLoss serves a call that destroys data, and records it. A gateway reports such a change itself, but a thief with
// its certificate would not. id is the volume or snapshot, or 0 if the reply describes it.
func (w *Watcher) recordLoss(ctx context.Context, action string, id backend.VolumeID, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	m, err := w.Current(ctx)
	if err != nil {
		return nil, pb.ToStatus(err)
	}
	// A call that is cancelled may still take effect, and its error would hide that.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lossTimeout)
	defer cancel()
	lost, _ := m.Describe(ctx, id)
	reply, err := handler(ctx, req)
	done := err == nil
	switch action {
	case events.VolumeRemoved:
		v, _ := reply.(*pb.Volume)
		lost = v.Described()
	case events.VolumePurged: // A purge that must wait for clones fails, but cannot be undone.
		after, _ := m.Describe(ctx, id)
		done = !lost.Purged && (done || after.Purged)
	}
	_, snapshot, _ := backend.SplitSnapshot(lost.Name)
	switch {
	case !lost.LockedUntil.IsZero() && action != events.RolledBack && errors.Is(pb.ServiceError(err), backend.ErrBusy):
		w.recordRefusal(ctx, info.FullMethod, lost.Name, err)
	case !done || certificate(ctx) == "":
	case action == events.SnapshotRemoved && (snapshot == "" || backupName.MatchString(snapshot) || !(pairing.Snapshot{Name: snapshot}).Travels()):
		// It was gone already, or a transfer has made it for itself.
	default:
		e := events.Event{Source: events.Person, Action: action, Subject: lost.Name, Ring: action}
		e.VolumeID, _ = lost.ID.Split()
		e.Detail = fmt.Sprintf("id %d", uint64(e.VolumeID))
		if scheduledName.MatchString(snapshot) {
			e.Source = events.Schedule
		}
		if time.Since(lost.CreatedAt) < youngFor {
			e.Ring = "young"
		}
		w.Events.Add(byCaller(ctx, e))
	}
	return reply, err
}
