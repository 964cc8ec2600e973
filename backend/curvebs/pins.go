package curvebs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvesnap"
)

// A pin is a snapshot that a gateway has made at Curve's MDS. It raises the volume's sn, and the chunkservers keep what
// later writes replace. A volume has room for one such snapshot, which Curve's snapshot server needs too. The pin is in
// the volume's notes from before it is made until it is gone, so any gateway of its user can delete it after a crash.

const (
	// maintainEvery is how often a gateway looks after the pins. It is well below the 50 s for which a guard stays listed.
	maintainEvery = 10 * time.Second
	// pinPoll is how often a gateway asks whether a snapshot is gone.
	pinPoll = 100 * time.Millisecond
	// makingTime is longer than a gateway takes to make a pin, and than the clocks of gateway and MDS may differ.
	makingTime = time.Minute
)

// guard is a fake client that gateways keep in the list of a volume with a pin. Without it, Curve's snapshot server
// would adopt the pin as its own snapshot, and delete it. The guard's version is so low that the MDS refuses every
// request for a snapshot while it is listed.
var guard = client{"0.0.0.0", 1}

const guardVersion = "0.0.0"

type pinState string

const (
	pinMaking   pinState = "making"
	pinReady    pinState = "ready"
	pinDeleting pinState = "deleting"
)

// pin is the state of a volume's pin, as its notes store it.
type pin struct {
	// SN is the sn of the pin, which is the volume's sn before the pin raised it. 0 means that this is only a
	// reservation, with no snapshot at the MDS.
	SN    uint64   `json:"sn"`
	State pinState `json:"state"`
	// Made says that the MDS has confirmed the pin. Until then, a snapshot with its sn may be somebody else's.
	Made bool `json:"made,omitempty"`
	// asked is set if the MDS may have received the call that makes the pin. It is not stored, so after a crash that is
	// assumed.
	asked bool
	// User, Gateway and Began say for which user, by which gateway and when the pin was reserved.
	User    string    `json:"user"`
	Gateway string    `json:"gateway"`
	Began   time.Time `json:"began"`
}

// errOccupied says that a volume has a snapshot at the MDS already.
var errOccupied = fmt.Errorf("%w: CurveBS keeps one snapshot of a volume at a time", backend.ErrBusy)

// snapshotAtMDS returns the snapshot that a volume has at the MDS, or nil. It also returns the volume.
func (c *Cluster) snapshotAtMDS(ctx context.Context, f *file) (found, volume *curvepb.File, err error) {
	if volume, err = c.lookUpAgain(ctx, f); err != nil {
		return nil, nil, err
	}
	var answer curvepb.ListResponse
	err = c.mds.call(ctx, curvepb.ListSnapshots, &curvepb.SnapshotsRequest{Path: f.path.Load(), Sns: []uint64{volume.GetSn() - 1}}, &answer)
	if err != nil || len(answer.Files) == 0 {
		return nil, volume, err
	}
	return answer.Files[0], volume, nil
}

// pinUse says who makes the snapshot for which a pin is reserved.
type pinUse bool

const forGateway, forServer pinUse = false, true

// reservePin records in the notes that this gateway is about to make a pin. On success it has locked f.pinning, which
// dropPin unlocks. It returns errOccupied if the volume has a pin or another snapshot at the MDS.
func (c *Cluster) reservePin(ctx context.Context, f *file, use pinUse) (p pin, _ error) {
	other, volume, err := c.snapshotAtMDS(ctx, f)
	switch {
	case err != nil:
		return p, err
	case other != nil:
		return p, errOccupied
	case volume.GetState() == curvepb.StateLazyClone, volume.GetState() == curvepb.StateHasClones:
		return p, fmt.Errorf("%w: CurveBS makes no snapshot of a lazy clone, or of its source: flatten the clone first", backend.ErrBusy)
	case volume.GetSn() >= backend.MaxVersion:
		return p, fmt.Errorf("%w: it has had %d snapshots: copy it while nobody uses it, and go on with the copy", backend.ErrNotSupported, volume.GetSn())
	}
	if err := cmp.Or(checkUsable(f.name(), volume), checkWritable(volume)); err != nil {
		return p, err
	}
	if !f.pinning.TryLock() {
		return p, errOccupied
	}
	p = pin{SN: volume.GetSn(), State: pinMaking, User: c.opts.User, Gateway: c.opts.Owner, Began: time.Now()}
	if use == forServer {
		p.SN = 0
	}
	err = c.editNotes(ctx, f, func(n *notes) error {
		if n.Pin != nil {
			return errOccupied
		}
		n.Pin = &p
		return nil
	})
	if err != nil {
		f.pinning.Unlock()
	}
	c.maintainPins()
	return p, err
}

// makePin has the MDS make a pin that is reserved. From then on, this client writes with the new sn.
func (c *Cluster) makePin(ctx context.Context, f *file, p *pin) error {
	var answer curvepb.FileResponse
	create := func() (bool, error) {
		return c.mds.change(ctx, curvepb.CreateSnapshot, &curvepb.FileRequest{Path: f.path.Load()}, &answer)
	}
	repeated, err := create()
	if statusOf(err) == curvepb.OldClient && c.unlist(ctx, f, guard) == nil { // an earlier pin has left its guard
		repeated, err = create()
	}
	status := statusOf(err)
	p.asked = repeated || status == curvepb.OK || status == curvepb.StorageError
	if status == curvepb.HasSnapshot && !repeated {
		return errOccupied
	} else if err != nil && status != curvepb.HasSnapshot {
		return err
	}
	p.SN, p.Made = answer.GetFile().GetSn(), true
	if s := f.session.Load(); s != nil {
		s.lease.learn(p.SN + 1)
	}
	return c.postGuard(ctx, f)
}

// postGuard puts the guard into the list of a volume, or keeps it there.
func (c *Cluster) postGuard(ctx context.Context, f *file) error {
	request := &curvepb.RefreshRequest{Path: f.path.Load(), Token: new(""), Version: new(guardVersion), Ip: &guard.ip, Port: &guard.port}
	return c.mds.call(ctx, curvepb.RefreshSession, request, new(curvepb.RefreshResponse))
}

// is says whether two pins are the same one, in any state. p may be nil.
func (p *pin) is(other pin) bool {
	return p != nil && p.Began.Equal(other.Began) && p.Gateway == other.Gateway
}

// dropPin deletes a pin that this client has reserved, and unlocks f.pinning. It returns once the pin is gone or ctx
// has ended.
func (c *Cluster) dropPin(ctx context.Context, f *file, p pin) error {
	defer f.pinning.Unlock()
	p.State = pinDeleting
	if !p.asked {
		p.SN = 0
	}
	noting, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
	defer cancel()
	if err := c.editNotes(noting, f, func(n *notes) error {
		if n.Pin.is(p) {
			n.Pin = &p
		}
		return nil
	}); err != nil {
		return err
	}
	return c.deletePin(ctx, f, p)
}

// deletePin returns once a pin is gone from the MDS and from the notes. Any gateway may call it, at any time.
func (c *Cluster) deletePin(ctx context.Context, f *file, p pin) error {
	for polls, guarded := int64(0), (time.Time{}); ; polls++ {
		found, _, err := c.snapshotAtMDS(ctx, f)
		if isUnanswered(err) {
			return err
		}
		if found != nil && found.GetSn() == p.SN && (p.Made || createdAt(found).Sub(p.Began).Abs() < makingTime) {
			p.Made = true
			if time.Since(guarded) >= maintainEvery {
				guarded, err = time.Now(), c.postGuard(ctx, f)
			}
			if err == nil && found.GetState() != curvepb.StatePurging && !c.serverHasAdopted(ctx, f, p) {
				err = c.mds.call(ctx, curvepb.DeleteSnapshot, &curvepb.DeleteSnapshotRequest{Path: f.path.Load(), Sn: &p.SN}, new(curvepb.StatusResponse))
			}
		} else if p.Made || p.SN == 0 || err != nil || time.Since(p.Began).Abs() > mdsTimeout { // until then the MDS may still serve the call
			break
		}
		if status := statusOf(err); err != nil && status != curvepb.BeingDeleted && status != curvepb.NoSuchSnapshot {
			return err
		}
		backend.ReportProgress(ctx, polls, 0)
		if err := sleep(ctx, pinPoll); err != nil {
			return err
		}
	}
	if err := c.unlist(ctx, f, guard); err != nil {
		return err
	}
	return c.editNotes(ctx, f, func(n *notes) error {
		if !n.Pin.is(p) {
			return nil
		}
		n.Pin = nil
		n.Snapshots = slices.DeleteFunc(n.Snapshots, func(s snapshot) bool { return !s.Bookmark })
		if p.Made {
			n.Pins++
		}
		return nil
	})
}

// serverHasAdopted reports whether Curve's snapshot server has adopted a pin as its own snapshot, which can happen
// while no guard is listed. The server then deletes the pin itself.
func (c *Cluster) serverHasAdopted(ctx context.Context, f *file, p pin) bool {
	if c.meta.snapshots == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	all, _ := c.meta.snapshots.snapshotsOfAllUsers(ctx, *f.path.Load()) // a server that is away must not keep a pin for ever
	return slices.ContainsFunc(all, func(s curvesnap.Snapshot) bool { return s.Status == curvesnap.SnapshotPending && s.SeqNum == p.SN })
}

// renumber raises the sn of a volume by making a pin and deleting it at once. The deletion makes the new sn the lowest
// that each existing chunk accepts. Unlike the epoch, this limit is replicated and is checked when a write is applied,
// so the chunks refuse every earlier write, on any server.
func (c *Cluster) renumber(ctx context.Context, f *file) error {
	p, err := c.reservePin(ctx, f, forGateway)
	if err != nil {
		return err
	}
	if err = c.makePin(ctx, f, &p); err == nil {
		f.renumbered.Store(new(time.Now()))
	}
	return cmp.Or(err, c.dropPin(ctx, f, p))
}

// outdateLateWrites renumbers a volume whose former owner has not closed it, if a chunkserver does not confirm the new
// epoch. A write of that owner may be on its way there, and the server may lead again when it arrives.
func (c *Cluster) outdateLateWrites(s *session) {
	sn := s.lease.current()
	for s.fence.await(s.fence.ctx, askTimeout) != "" && s.live() && s.lease.current() == sn {
		if err := c.renumber(s.fence.ctx, s.file); errors.Is(err, backend.ErrNotSupported) {
			return
		}
	}
}

// maintainPins runs maintainPin in the background for each pin of this user, every maintainEvery, while there are any.
func (c *Cluster) maintainPins() {
	ours := func(n notes) bool { return n.Pin != nil && n.Pin.User == c.opts.User }
	if !slices.ContainsFunc(c.notes.all(), ours) || !c.maintaining.CompareAndSwap(false, true) {
		return
	}
	c.life.start(func() {
		for _, n := range c.notes.all() {
			if ours(n) {
				c.life.start(func() { c.maintainPin(n) })
			}
		}
		if sleep(c.life.ctx, maintainEvery) == nil {
			c.tryReadRecords(c.life.ctx)
			c.maintaining.Store(false)
			c.maintainPins()
		}
	})
}

// maintainPin keeps the guard of a pin listed, and deletes a pin that is no longer needed. After an error, the next
// round tries again.
func (c *Cluster) maintainPin(n notes) {
	ctx := c.life.ctx
	f, err := c.meta.fileOf(ctx, n.ID)
	if errors.Is(err, backend.ErrNotFound) { // Curve's tools have deleted the pin, and removed the volume
		c.forgetSnapshots(ctx, &file{id: n.ID})
	}
	if err != nil || !f.pinning.TryLock() {
		return
	}
	defer f.pinning.Unlock()
	if c.readRecords(ctx) != nil { // only the present notes may decide on a deletion
		_ = c.postGuard(ctx, f)
		return
	}
	p := c.notesOf(f.id).Pin
	found, _, err := c.snapshotAtMDS(ctx, f)
	switch {
	case p == nil, isUnanswered(err):
	case p.State == pinReady && found.GetSn() == p.SN && found.GetState() != curvepb.StatePurging:
		_ = c.postGuard(ctx, f)
	case p.State == pinMaking && p.Gateway != c.opts.Owner && time.Since(p.Began).Abs() < makingTime:
	default:
		_ = c.deletePin(ctx, f, *p)
	}
}
