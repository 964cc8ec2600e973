package curvebs

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/internal/curvepb"
)

const (
	// abandonedAfter is how long an open may go without Renew before it no longer counts as in use.
	abandonedAfter = 10 * time.Second
	// gapPatience is how long a chunkserver may fail to confirm the epoch before that is a trouble.
	gapPatience = 3 * time.Second
)

// session is an open of a volume.
type session struct {
	cluster *Cluster
	file    *file
	owner   string
	client  client
	// opened is the epoch of the lease. The fence has the present one.
	opened backend.Epoch
	fence  *fence
	// sn is the volume's snapshot number, which each write must have.
	sn     atomic.Uint64
	closed atomic.Bool
	// unsure: the MDS may have raised the epoch for a call whose answer was lost. Guarded by fence.raising.
	unsure bool

	mu      sync.Mutex // guards all below
	renewed time.Time
	// others are the other clients in the volume's list, and othersSince when the first was seen.
	others      []client
	othersSince time.Time
}

func newSession(c *Cluster, f *file, owner string, described *curvepb.File, epoch uint64) *session {
	s := &session{cluster: c, file: f, owner: owner, client: c.clientFor(owner), opened: backend.Epoch(epoch), renewed: time.Now()}
	s.sn.Store(described.GetSn())
	s.fence = &fence{id: f.id, name: f.name(), off: c.opts.Unfenced, increase: s.increase, life: c.life, epoch: epoch,
		raising: make(chan struct{}, 1), gates: make(map[*server]*gate), changed: make(chan struct{})}
	s.fence.ctx, s.fence.cancel = context.WithCancelCause(c.life.ctx)
	return s
}

// sessionOf returns the open of a volume with an epoch. ErrStaleEpoch.
func (c *Cluster) sessionOf(id backend.VolumeID, epoch backend.Epoch) (*session, error) {
	if f, err := c.files.get(id); err == nil {
		if s := f.session.Load(); s != nil && s.opened == epoch && !s.closed.Load() {
			return s, context.Cause(s.fence.ctx)
		}
	}
	return nil, fmt.Errorf("%w: %v is not open here with epoch %d", backend.ErrStaleEpoch, id, epoch)
}

// live says whether the open has the volume, and is in use. s may be nil.
func (s *session) live() bool {
	if s == nil || s.closed.Load() || s.fence.ctx.Err() != nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Since(s.renewed) < abandonedAfter
}

// refresh keeps the open in the volume's list, and returns the volume. ErrStaleEpoch.
func (s *session) refresh(ctx context.Context) (*curvepb.File, error) {
	present := s.fence.present()
	described, err := s.cluster.list(ctx, s.file, s.client)
	switch {
	case statusOf(err) == curvepb.NotFound, err == nil && described.GetId() != uint64(s.file.id):
		return nil, s.fence.lose("it was removed or renamed")
	case err != nil:
		return nil, fmt.Errorf("volume %q: %w", s.file.name(), err)
	case described.GetEpoch() > present && !s.fence.off:
		if err := s.fence.refused(ctx, described.GetEpoch()-1); err != nil {
			return nil, err
		}
	}
	s.cluster.files.note(*s.file.path.Load(), described)
	for old := s.sn.Load(); old < described.GetSn() && !s.sn.CompareAndSwap(old, described.GetSn()); {
		old = s.sn.Load()
	}
	return described, nil
}

// refreshSN is called when a chunk has seen a higher snapshot number than sent.
func (s *session) refreshSN(ctx context.Context, sent uint64) error {
	if s.sn.Load() > sent {
		return nil
	}
	if _, err := s.refresh(ctx); err != nil || s.sn.Load() > sent {
		return err
	}
	return fmt.Errorf("%w: a chunk of volume %q has a newer snapshot than the MDS knows", backend.ErrIO, s.file.name())
}

// renew is refresh, and looks for other clients.
func (s *session) renew(ctx context.Context) (*curvepb.File, error) {
	s.mu.Lock()
	s.renewed = time.Now()
	s.mu.Unlock()
	described, err := s.refresh(ctx)
	if err != nil {
		return nil, err
	}
	listed, err := s.cluster.clientsOf(ctx, s.file)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.others) == 0 {
		s.othersSince = time.Now()
	}
	s.others = without(listed, s.client)
	return described, nil
}

// increase raises the epoch of an open volume. The MDS does not compare it with ours, so an open that has lost
// the volume would take it back. That is why the epoch is checked before and after.
func (s *session) increase(ctx context.Context, from uint64) (uint64, []*server, error) {
	if s.closed.Load() {
		return 0, nil, s.fence.lose("it is closed")
	}
	if s.fence.off { // only time can make a late write unlikely
		return from + 1, nil, sleep(ctx, takeOverMargin)
	}
	for {
		before, err := s.epochBefore(ctx, from)
		if err != nil {
			return 0, nil, err
		}
		var answer curvepb.FileResponse
		err = s.cluster.mds.callOnce(ctx, curvepb.IncreaseEpoch, &curvepb.FileRequest{Path: s.file.path.Load()}, &answer)
		switch after := answer.GetFile(); {
		case errors.Is(err, errUnanswered) || statusOf(err) == curvepb.StorageError:
			s.unsure, from = true, before
			_ = sleep(ctx, mdsPause)
		case err != nil:
			return 0, nil, err
		case after.GetId() != uint64(s.file.id) || after.GetEpoch() != before+1:
			return 0, nil, s.fence.lose("another client has raised its epoch at the same time")
		default:
			s.unsure = false
			s.cluster.log.Info("raised the epoch, to keep out a write that a chunkserver has not answered", "volume", s.file.name(), "epoch", before+1)
			return before + 1, s.cluster.topology.note(answer.Chunkservers), nil
		}
	}
}

// epochBefore returns the epoch of the MDS if this open has made it, and waits for an MDS. ErrStaleEpoch.
func (s *session) epochBefore(ctx context.Context, ours uint64) (uint64, error) {
	for {
		described, err := s.cluster.lookUpAgain(ctx, s.file)
		var listed []client
		if err == nil && s.unsure && described.GetEpoch() == ours+1 {
			// Another client that had raised it would be in the list.
			if listed, err = s.cluster.completeClientsOf(ctx, s.file); err == nil && len(without(listed, s.client)) == 0 {
				return ours + 1, nil
			}
		}
		switch {
		case errors.Is(err, backend.ErrNotFound):
			return 0, s.fence.lose("it was removed or renamed")
		case err == nil && described.GetEpoch() != ours:
			return 0, s.fence.lose("another client has raised its epoch")
		case err == nil || !s.unsure:
			return ours, err
		}
		// While it is unsure, the fence must stay locked: others would take the new epoch for another client's.
		if err := sleep(ctx, mdsPause); err != nil {
			return 0, err
		}
	}
}

func (s *session) troubles() (all []backend.Trouble) {
	s.mu.Lock()
	others, since := s.others, s.othersSince
	s.mu.Unlock()
	if len(others) > 0 && time.Since(since) >= gapPatience { // an open that is refused is in the list for a moment
		all = append(all, backend.Trouble{Since: since, What: fmt.Sprintf(
			"volume %q is also open at %s, and Curve's own client can write to it at the same time: unmap it there or here", s.file.name(), describe(others))})
	}
	if gaps, since, _ := s.fence.gaps(); !since.IsZero() && time.Since(since) >= gapPatience && !s.fence.off {
		all = append(all, backend.Trouble{Since: since, What: fmt.Sprintf(
			"the fence of volume %q has a gap, as %s cannot be told its epoch: bring the chunkserver back or stop it, and check that an MDS runs",
			s.file.name(), gaps)})
	}
	return all
}
