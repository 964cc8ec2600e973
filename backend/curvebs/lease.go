package curvebs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
	"github.com/opencurve/curve-nbd/backend/pairing"
)

const (
	// tellTimeout is how long an open waits for all chunkservers to confirm its epoch, if it can proceed without them.
	tellTimeout = 300 * time.Millisecond
	// takeOverMargin is how long a takeover waits for writes that had passed the fence. A leader that is cut off
	// steps down within 2 s.
	takeOverMargin = 3 * time.Second
	// leaseMargin is how long a takeover waits beyond the write lease of the former owner, whose clock may be slow.
	leaseMargin = 500 * time.Millisecond
	// unlistTimeout bounds the attempt to leave the list of a volume that is not open.
	unlistTimeout = 2 * time.Second
)

// lock serializes this client's opens and closes of a volume, because they share entries in its client list.
func (f *file) lock(ctx context.Context) (unlock func(), err error) {
	if !f.opening.Acquire(ctx) {
		return nil, fmt.Errorf("%w: volume %q is being opened or closed: %w", backend.ErrUnreachable, f.name(), context.Cause(ctx))
	}
	return f.opening.Unlock, nil
}

// OpenVolume implements backend.Leases. The client enters the volume's list before it looks for others, so
// that of two that open at the same time, at least one sees the other.
func (m *meta) OpenVolume(ctx context.Context, name, owner string, mode backend.OpenMode) (backend.Lease, error) {
	m.tryReadRecords(ctx)
	if m.IsSnapshot(name) {
		return m.openSnapshot(ctx, name)
	}
	f, _, err := m.lookUpName(ctx, name)
	if err == nil && m.isDemoted(f.id) && mode != backend.OpenRollback {
		err = fmt.Errorf("volume %q: %w", f.name(), pairing.ErrSecondary)
	}
	if err != nil {
		return backend.Lease{}, err
	}
	unlock, err := f.lock(ctx)
	if err != nil {
		return backend.Lease{}, err
	}
	defer unlock()
	described, err := m.inspect(ctx, f)
	if err == nil {
		err = m.checkOpen(ctx, f, described, owner, mode == backend.OpenTakeOver)
	}
	if err == nil {
		if described, err = m.open(ctx, f, described, owner, mode == backend.OpenTakeOver); err != nil {
			m.leave(ctx, f, m.clientFor(owner))
		}
	}
	if err != nil {
		return backend.Lease{}, fmt.Errorf("open volume %q: %w", f.name(), err)
	}
	info := m.info(*f.path.Load(), described)
	info.Epoch, info.Owner = f.session.Load().opened, owner
	// Taken is always set: a client that was cut off from the MDS for 50 s is not listed, but may still write.
	return backend.Lease{Volume: info, Epoch: info.Epoch, Mode: mode, Session: backend.SessionID(rand.Uint64() | 1), Taken: true, Previous: f.session.Load().previous}, nil
}

// checkOpen refuses an open before anything has changed at the MDS. Up to release 1.2.3, and in 1.3, the client list
// holds only one entry, so entering it would hide the client that has the volume.
func (m *meta) checkOpen(ctx context.Context, f *file, described *curvepb.File, owner string, takeOver bool) error {
	if err := checkWritable(described); err != nil {
		return err
	}
	if err := m.require(curvepb.Epochs); err != nil && !m.opts.Unfenced && !m.opts.Shared {
		return err
	}
	_, err := m.othersToFence(ctx, f, described, owner, takeOver)
	return err
}

// othersToFence returns the other clients of a volume, or ErrBusy if the open may not take it from them.
func (m *meta) othersToFence(ctx context.Context, f *file, described *curvepb.File, owner string, takeOver bool) ([]client, error) {
	listed, err := m.completeClientsOf(ctx, f)
	others := m.rivals(listed, owner)
	switch {
	case err != nil:
		return nil, err
	case len(others) > 0 && m.opts.Shared:
		return nil, fmt.Errorf("%w: %s has it for itself, or had it within the last 50 seconds: map it with --no-exclusive there too", backend.ErrBusy, describe(others))
	case len(others) > 0 && !takeOver:
		return nil, fmt.Errorf("%w: %s has it open, or had it open within the last 50 seconds: close it there, or serve --take-over; "+
			"after a gateway has died, `volume disconnect` frees it",
			backend.ErrBusy, describe(others))
	case len(others) > 0 && (described.GetEpoch() == 0 || m.opts.Unfenced || slices.ContainsFunc(others, client.shares)) && !m.opts.ForceTakeOver:
		return nil, fmt.Errorf("%w: %s has it open and cannot be fenced, as no epoch is in use: stop that client, or add --curve-force-take-over",
			backend.ErrBusy, describe(others))
	}
	return others, nil
}

func (m *meta) open(ctx context.Context, f *file, described *curvepb.File, owner string, takeOver bool) (*curvepb.File, error) {
	isFirstSharer := m.opts.Shared && !m.opts.Unfenced && described.GetEpoch() > 0
	if isFirstSharer { // before this client is listed, so that of two that open at once, at least one is the first
		listed, err := m.clientsOf(ctx, f)
		if err != nil {
			return nil, err
		}
		isFirstSharer = len(without(listed, m.clientFor(owner))) == 0
	}
	if _, err := m.list(ctx, f, m.clientFor(owner)); err != nil {
		return nil, err
	}
	others, err := m.othersToFence(ctx, f, described, owner, takeOver)
	if err == nil && isFirstSharer {
		err = m.outdateOwners(ctx, f, owner)
	}
	if err != nil {
		return nil, err
	}
	s, described, err := m.beginSession(ctx, f, owner, m.opts.Unfenced || m.opts.Shared)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	s.outdated = others
	s.mu.Unlock()
	if !s.fence.off {
		if len(others) > 0 || m.notesOf(f.id).Locked != 0 {
			m.life.start(func() { m.outdateLateWrites(s) })
		}
		m.tryEditNotes(ctx, f, func(n *notes) { n.Locked = max(n.Locked, uint64(s.opened)) })
	}
	if len(others) == 0 {
		s.fence.await(ctx, tellTimeout)
	} else if err = m.takeOver(ctx, s, others); err == nil && m.opts.TakenOver != nil {
		m.opts.TakenOver(f.name(), describe(others), owner)
	}
	if err == nil {
		err = m.allocateSource(ctx, f, described)
	}
	if err = cmp.Or(context.Cause(s.fence.ctx), err); err != nil {
		s.close()
	}
	s.serving.Store(err == nil)
	return described, err
}

// completeClientsOf is like clientsOf. But a new MDS starts with empty lists, so after a change of MDS it first gives
// the clients time to enter them again.
func (c *Cluster) completeClientsOf(ctx context.Context, f *file) ([]client, error) {
	for {
		listed, err := c.clientsOf(ctx, f)
		wait := c.mds.listsIncompleteFor()
		if err != nil || wait == 0 {
			return listed, err
		}
		if err := sleep(ctx, wait); err != nil {
			return nil, fmt.Errorf("%w: the MDS of CurveBS has just changed, and may not know all clients yet: %w", backend.ErrUnreachable, err)
		}
	}
}

// beginSession raises the epoch unless the open is unfenced, and replaces this client's earlier open of the volume.
func (m *meta) beginSession(ctx context.Context, f *file, owner string, unfenced bool) (*session, *curvepb.File, error) {
	leaseTime, err := m.leaseTime(ctx, f)
	if err != nil {
		return nil, nil, err
	}
	var first, answer curvepb.FileResponse
	var repeated bool
	asked := time.Now()
	if unfenced {
		answer.File, err = m.lookUpAgain(ctx, f)
	} else { // without ctx: once the epoch is raised, the chunkservers must be told even if the caller has gone
		repeated, err = m.mds.change(m.life.ctx, curvepb.IncreaseEpoch, &curvepb.FileRequest{Path: f.path.Load()}, &first)
		if err == nil {
			err = m.mds.call(m.life.ctx, curvepb.IncreaseEpoch, &curvepb.FileRequest{Path: f.path.Load()}, &answer)
		}
	}
	switch {
	case err != nil && (repeated || first.File != nil || errors.Is(err, errUnanswered)):
		return nil, nil, fmt.Errorf("%w. If the MDS has raised the epoch, the chunkservers now refuse the writes of Curve's own client: %s", err, epochAdvice)
	case err != nil:
		return nil, nil, err
	case answer.GetFile().GetId() != uint64(f.id):
		return nil, nil, fmt.Errorf("%w: another volume has just got its name: try again", backend.ErrBusy)
	}
	epoch, former := answer.GetFile().GetEpoch(), f.session.Load()
	if unfenced {
		epoch++ // only to tell this client's opens apart
	}
	if former != nil {
		if former.fence.off || !unfenced { // otherwise it is closed, and keeps telling its epoch to chunkservers that were away
			_ = former.fence.lose("it was opened again")
		}
		if unfenced {
			epoch = max(epoch, uint64(former.opened)+1)
		}
	}
	s := newSession(m.Cluster, f, owner, epoch, leaseTime, unfenced)
	s.unowned.Store(answer.GetFile().GetEpoch())
	s.lease.extend(answer.GetFile().GetSn(), asked)
	if servers := m.topology.note(answer.Chunkservers); unfenced {
		s.previous = s.opened - 1
		s.fence.setEpoch(epoch, servers)
	} else {
		before := first.GetFile().GetEpoch() - 1
		s.firstEpoch = before == 0 && !m.opts.ForceTakeOver
		switch {
		case repeated:
		case epoch != before+2, m.lockoutHasLapsed(m.life.ctx, f, before, servers):
			s.previous = s.opened - 1 // which counts as the open of another writer
		default:
			s.previous = backend.Epoch(before)
		}
		s.lockOut(servers)
	}
	f.session.Store(s)
	return s, answer.File, nil
}

// takeOver returns once the clients that had the volume can no longer write.
//
// Curve's client is stopped only by the epoch, so every chunkserver that may be running must confirm it. A gateway also
// stops when its write lease ends, because the MDS now reports the loss instead of renewing the lease. So a silent
// chunkserver delays a takeover from a gateway only by the lease time. outdateLateWrites handles the writes that were
// already sent to it.
func (m *meta) takeOver(ctx context.Context, s *session, others []client) error {
	margin := takeOverMargin
	switch {
	case m.opts.ForceTakeOver:
		s.fence.await(ctx, tellTimeout)
	case slices.ContainsFunc(others, client.isCurves):
		if err := m.awaitFence(ctx, s, others); err != nil {
			return err
		}
	case s.fence.await(ctx, defaultLeaseTime) != "": // by now, the write lease of a gateway has ended
		margin = leaseMargin
	}
	if err := sleep(ctx, margin); err != nil {
		return fmt.Errorf("%w: waiting for the last writes of %s: %w", backend.ErrUnreachable, describe(others), err)
	}
	m.log.Warn("took the volume over", "volume", s.file.name(), "from", describe(others))
	for _, other := range others { // a client that is still running enters the list again, and is then reported
		if err := m.unlist(ctx, s.file, other); err != nil {
			return err
		}
	}
	return nil
}

// awaitFence waits until every chunkserver that may run knows the epoch, for as long as ctx allows.
func (m *meta) awaitFence(ctx context.Context, s *session, others []client) error {
	for warned := false; ; warned = true {
		gaps := s.fence.await(ctx, gapTimeout)
		if gaps == "" {
			return nil
		}
		why := fmt.Sprintf("%s has it open, and could still write through %s, which does not answer: "+
			"bring that chunkserver back or stop it, or add --curve-force-take-over", describe(others), gaps)
		if ctx.Err() != nil {
			return fmt.Errorf("%w: %s", backend.ErrUnreachable, why)
		}
		if !warned {
			m.log.Warn("the takeover waits", "volume", s.file.name(), "why", why)
		}
		if _, err := s.renew(ctx); errors.Is(err, backend.ErrStaleEpoch) { // the renewal keeps this client in the list
			return err
		}
	}
}

// leave takes a client out of a volume's list, unless an open needs the entry. The caller has locked f.
func (c *Cluster) leave(ctx context.Context, f *file, who client) {
	if s := f.session.Load(); s.live() && s.client == who {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), unlistTimeout)
	defer cancel()
	if err := c.unlist(ctx, f, who); err != nil {
		c.log.Warn("the MDS of CurveBS lists this client for up to 50 more seconds", "volume", f.name(), "error", err)
	}
}

// CloseVolume implements backend.Leases. It lets Curve's client write again, unless the last renewal was Drained, or
// a mirror has handed the volume over.
func (m *meta) CloseVolume(ctx context.Context, id backend.VolumeID, epoch backend.Epoch) error {
	if _, sn := id.Split(); sn != 0 {
		return m.closeSnapshot(id)
	}
	s, lost := m.sessionOf(id, epoch)
	if s == nil {
		return lost
	}
	s.writerReturns.CompareAndSwap(false, m.isDemoted(id))
	unlock, err := s.file.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	if lost == nil && !s.fence.off && !s.writerReturns.Load() {
		m.unlock(ctx, s)
		s.fence.await(ctx, tellTimeout)
	} else {
		s.close()
	}
	m.leave(ctx, s.file, s.client)
	return lost
}

// unlock closes an open and ends its lockout. It updates the notes first, because a crash in between would otherwise
// make the close look like a lockout that has lapsed.
func (m *meta) unlock(ctx context.Context, s *session) {
	defer s.close()
	m.tryEditNotes(ctx, s.file, func(n *notes) {
		if n.Locked <= s.fence.atMDS.Load() {
			n.Locked = 0
		}
	})
}

// Renew implements backend.Leases.
func (m *meta) Renew(ctx context.Context, opens []backend.Open) ([]backend.VolumeUpdate, error) {
	m.reread() // the next renewal shows the limits that another gateway has set
	all := make([]backend.VolumeUpdate, len(opens))
	var calls errgroup.Group
	calls.SetLimit(callsAtOnce)
	for i, open := range opens {
		calls.Go(func() (err error) {
			u := backend.VolumeUpdate{Open: i, Volume: backend.VolumeInfo{ID: open.Volume}}
			if _, sn := open.Volume.Split(); open.Follows || sn != 0 {
				err = m.watch(ctx, &u)
			} else {
				err = m.renew(ctx, open, &u)
			}
			if err == nil {
				u.Mark = markOf(u)
				all[i] = u
			}
			return err
		})
	}
	err := calls.Wait()
	var changed []backend.VolumeUpdate
	for i, u := range all {
		if u.Mark != 0 && u.Mark != opens[i].Mark {
			changed = append(changed, u)
		}
	}
	return changed, err
}

// renew fills in the update for an owner.
func (m *meta) renew(ctx context.Context, open backend.Open, u *backend.VolumeUpdate) error {
	epoch := open.Epoch
	s, err := m.sessionOf(u.Volume.ID, epoch)
	if err == nil {
		s.writerReturns.CompareAndSwap(false, open.Drained)
		var described *curvepb.File
		if described, err = s.renew(ctx); err == nil {
			u.Volume = m.info(*s.file.path.Load(), described)
			u.Volume.Epoch, u.Volume.Owner = epoch, s.owner
			return nil
		}
	}
	if !errors.Is(err, backend.ErrStaleEpoch) {
		return err
	}
	if s != nil && !s.closed.Load() {
		if err := m.CloseVolume(ctx, u.Volume.ID, epoch); !errors.Is(err, backend.ErrStaleEpoch) {
			return err
		}
	}
	err = m.watch(ctx, u)
	u.Lost, u.Free = true, false
	return err
}

// watch fills in the update for a client that does not own the volume. It stays out of the list, so that it
// keeps no owner out. Its reads need no epoch, so it loses only a volume that is gone.
func (m *meta) watch(ctx context.Context, u *backend.VolumeUpdate) error {
	if _, sn := u.Volume.ID.Split(); sn != 0 {
		return m.watchSnapshot(u)
	}
	f, err := m.fileOf(ctx, u.Volume.ID)
	var described *curvepb.File
	if err == nil {
		described, err = m.lookUpAgain(ctx, f)
	}
	if errors.Is(err, backend.ErrNotFound) {
		u.Lost = true
		return nil
	} else if err != nil {
		return err
	}
	listed, err := m.clientsOf(ctx, f)
	u.Volume = m.info(*f.path.Load(), described)
	u.Volume.Owner = m.ownerOf(f, listed)
	u.Free = len(m.rivals(listed, m.opts.Owner)) == 0 && !f.session.Load().live() && m.mds.listsIncompleteFor() == 0
	return err
}

// markOf returns a non-zero hash of an update, by which Renew detects changes.
func markOf(u backend.VolumeUpdate) uint64 {
	h := fnv.New64a()
	fmt.Fprintln(h, u.Volume.Name, u.Volume.Size, u.Volume.QoS, u.Volume.Epoch, u.Volume.Owner, u.Lost, u.Free)
	return h.Sum64() | 1
}
