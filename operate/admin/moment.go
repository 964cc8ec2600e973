package admin

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/nbd/image"
	"github.com/opencurve/curve-nbd/operate/events"
)

// markEvery is how often a copy without a snapshot looks for changes, so that it does not fail only at its end.
const markEvery = time.Second

// moment is a volume as it is at one time, for a copy. It is a snapshot wherever one can be made. Otherwise it is the
// volume itself, and checkUnchanged fails once anybody has changed that.
type moment struct {
	stage
	gateway Gateway
	// of is what the user has named.
	of backend.VolumeInfo
	// lent says that the snapshot was made for this copy.
	lent bool
	// noSnapshot is why no snapshot was made. mark is the volume's change mark from when the copy began.
	noSnapshot error
	mark       *controlpb.ChangeMark
}

// openMoment opens a volume or a snapshot that is to be copied. The caller must call close.
func (g Gateway) openMoment(ctx context.Context, name string) (_ *moment, err error) {
	m := &moment{gateway: g}
	err = g.Ask(ctx, func(deadline context.Context, gw *control.Client) (err error) {
		m.of, err = gw.Volume(deadline, name)
		m.VolumeInfo = m.of
		if err == nil && m.Shown != "" {
			m.VolumeInfo, err = gw.Volume(deadline, m.Shown)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	if strings.HasSuffix(m.Name, backend.HalfOverwritten) {
		return nil, backend.ErrHalfOverwritten
	}
	// Open the volume itself first, so that reading through a snapshot cannot bypass a refusal, such as that of an
	// unfinished restore.
	if m.data, err = g.open(ctx, m.Name); err != nil {
		return nil, err
	}
	if m.State != backend.VolumeSnapshot {
		err = m.hold(ctx)
	}
	if err != nil {
		return nil, m.close(ctx, err)
	}
	if !m.lent { // The gateway records each snapshot that it lends.
		g.reportRead(ctx, name)
	}
	return m, nil
}

// reportRead leaves an event at the source of a copy. The copy goes on without it.
func (g Gateway) reportRead(ctx context.Context, name string) {
	_ = g.Ask(ctx, func(deadline context.Context, gw *control.Client) error {
		return gw.ReportCommand(deadline, events.VolumeRead, name, "")
	})
}

// hold switches from the volume to a temporary snapshot of it. If none can be made, it records the volume's change
// mark.
func (m *moment) hold(ctx context.Context) error {
	snapshot, err := callSnapshots(ctx, m.gateway, "curve-snapshot", m.Name, func(deadline context.Context, gw *control.Client) (*pb.Volume, error) {
		return gw.Layers().LendSnapshot(deadline, &pb.GetVolumeRequest{Name: []byte(m.Name)})
	})
	if err != nil {
		m.noSnapshot = err
		// A writer that has just left may still count.
		err = m.checkUnchanged(ctx)
		for late := time.Now().Add(idleLimit); errors.Is(err, backend.ErrBusy) && time.Now().Before(late) && waits.Sleep(ctx, closePoll); {
			err = m.checkUnchanged(ctx)
		}
		return err
	}
	volume := m.data
	m.VolumeInfo, m.lent = snapshot.Described(), true
	m.data, err = m.gateway.open(ctx, m.Name)
	return cmp.Or(err, volume.Close(ctx))
}

// checkUnchanged returns ErrBusy unless all that was read since its first call is of one moment.
func (m *moment) checkUnchanged(ctx context.Context) error {
	if m.noSnapshot == nil {
		return nil
	}
	now, err := Call(ctx, m.gateway, func(deadline context.Context, gw *control.Client) (*controlpb.ChangeMark, error) {
		return gw.Layers().GetChangeMark(deadline, &pb.GetVolumeRequest{Name: []byte(m.Name)})
	})
	if m.mark == nil {
		m.mark = now
	}
	if err == nil && (now.Epoch != m.mark.Epoch || now.Changes != m.mark.Changes) {
		err = fmt.Errorf("%w: the volume was changed during the copy", backend.ErrBusy)
	}
	switch {
	case !errors.Is(err, backend.ErrBusy):
		return err
	case errors.Is(m.noSnapshot, backend.ErrNotSupported):
		return fmt.Errorf("%w; this store has no snapshots that a copy can read, so stop its clients and repeat the command", err)
	}
	return fmt.Errorf("%w; stop its clients and repeat the command, or make a snapshot possible: %v", err, m.noSnapshot)
}

// read runs a copy from the moment, and fails unless it has read one state of the volume.
func (m *moment) read(ctx context.Context, copy func(context.Context) error) error {
	if m.noSnapshot == nil {
		return copy(ctx)
	}
	copying, end := context.WithCancelCause(ctx)
	defer end(nil)
	go func() {
		for waits.Sleep(copying, markEvery) {
			if err := m.checkUnchanged(copying); errors.Is(err, backend.ErrBusy) {
				end(err)
			}
		}
	}()
	curveBS, err := Call(ctx, m.gateway, CurveBSOf)
	if err == nil && curveBS != nil {
		m.gateway.Notes.add("note: %s is read three times, to show that nobody changes it, as it can have no snapshot now: %v", plain.Name(m.Name), m.noSnapshot)
		err = m.betweenDigests(copying, copy)
	} else if err == nil {
		err = copy(copying)
	}
	if err != nil {
		return orCause(copying, err)
	}
	return m.checkUnchanged(ctx)
}

// betweenDigests runs a copy, and fails unless the volume has the same data before and after. Curve's own client can write
// and leave without a trace at the gateway or the MDS.
func (m *moment) betweenDigests(ctx context.Context, copy func(context.Context) error) error {
	before, err := m.digest(ctx)
	if err == nil {
		err = copy(ctx)
	}
	if err != nil {
		return err
	}
	after, err := m.digest(ctx)
	if err == nil && after != before {
		err = fmt.Errorf("%w: the volume was changed during the copy; stop its clients and repeat the command, or make a snapshot possible", backend.ErrBusy)
	}
	return err
}

// digest hashes the data of the volume with their offsets.
func (m *moment) digest(ctx context.Context) (string, error) {
	sum, piece := sha256.New(), make([]byte, 4<<20)
	for off := int64(0); off < m.data.Size(); {
		length, zeros, err := m.data.Extent(ctx, off)
		for at, end := off, off+length; err == nil && !zeros && at < end; at += int64(len(piece)) {
			data := piece[:min(int64(len(piece)), end-at)]
			err = m.data.ReadAt(ctx, data, at)
			fmt.Fprintln(sum, at)
			sum.Write(data)
		}
		if err != nil {
			return "", err
		}
		off += length
	}
	return string(sum.Sum(nil)), nil
}

// close ends the copy, which has failed unless err is nil. It returns err, or else the error of closing.
func (m *moment) close(ctx context.Context, err error) error {
	err = cmp.Or(err, closeSource(ctx, m.data, err))
	if m.lent {
		// If this fails, the gateway's task removes the snapshot a little later.
		_, _ = m.gateway.whenClosed(context.WithoutCancel(ctx), idleLimit, func(deadline context.Context, gw *control.Client) (backend.VolumeInfo, error) {
			return gw.RemoveSnapshot(deadline, m.Name)
		})
	}
	return err
}

// closeSource closes an export that was read, and does not wait for its server after a failure. It may be nil.
func closeSource(ctx context.Context, src *image.Export, failure error) error {
	switch {
	case src == nil:
	case failure != nil:
		src.Abandon()
	default:
		return src.Close(ctx)
	}
	return nil
}
