//go:build planted && !race

package simcluster

import (
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
)

// The states of a volume.
const (
	plain         = "plain"
	withSnapshots = "with snapshots"
	cloned        = "cloned"
	flattened     = "flattened"
	restoring     = "restoring"
	restored      = "restored"
	rolledBack    = "rolled back"
)

var states = []string{plain, withSnapshots, cloned, flattened, restoring, restored, rolledBack}

const maxSnapshots = 3

var (
	volumeRemoved   = planted.MarkRare("client: a volume is removed")
	snapshotRemoved = planted.MarkRare("client: a snapshot is removed")
)

// subject is a volume of a user.
type subject struct {
	*image
	name string
	// last is the state that its last command has left it in.
	last      string
	snapshots []snapshot
	// depth counts the sources below it. backup is the source while it is being restored.
	depth  int
	backup backup
}

type snapshot struct {
	*image
	name  string
	depth int
}

func (s *subject) state() string {
	if s.last == plain && len(s.snapshots) > 0 {
		return withSnapshots
	}
	return s.last
}

// changeState runs one of the commands that the state of the volume allows.
func (u *user) changeState() {
	type command struct {
		name string
		run  func()
	}
	s := u.current
	var possible []command
	allow := func(allowed bool, weight int, name string, run func()) {
		if allowed {
			possible = append(possible, slices.Repeat([]command{{name, run}}, weight)...)
		}
	}
	allow(true, 1, "a new volume", pick(u.c, u.create, u.restore))
	allow(s.backup != nil, 5, "the end of a restore", u.finishRestore)
	allow(s.backup == nil && s.depth > 0, 5, "a flatten", u.flatten)
	allow(s.backup == nil && len(s.snapshots) < maxSnapshots, 3, "a snapshot", u.snapshot)
	allow(len(s.snapshots) > 0, 2, "the removal of a snapshot", u.removeSnapshot)
	allow(len(s.snapshots) > 0, 2, "a rollback", u.rollBack)
	allow(len(s.snapshots) > 0 && s.snapshots[0].depth < backend.MaxSourceDepth/2, 3, "a clone", u.clone)
	allow(u.parent != nil, 2, "the removal of a volume", u.removeParent)
	allow(u.c.pooled && s.backup == nil, 6, "a move", u.move)
	chosen := pick(u.c, possible...)
	u.c.log.Info("COMMAND: "+chosen.name, "volume", s.name)
	u.step(chosen.name, chosen.run)
}

func (u *user) newName() string {
	u.names++
	return fmt.Sprint(u.name, u.names)
}

// begin goes on with a new volume. The last one is kept, and the one before is removed.
func (u *user) begin(s *subject, create func() error) {
	u.closeVolume()
	u.removeParent()
	u.current, u.parent = s, u.current
	u.insist("create "+s.name, func() error { return unless(backend.ErrExists, create()) })
}

func (u *user) removeParent() {
	if s := u.parent; s != nil {
		u.parent = nil
		u.insist("remove "+s.name, func() error {
			_, err := u.c.meta.RemoveVolume(u.c.life, s.name)
			return unless(backend.ErrNotFound, err)
		})
		volumeRemoved.Reached()
	}
}

func (u *user) create() {
	s := &subject{image: &image{data: make([]byte, volumeBytes)}, name: u.newName(), last: plain}
	u.begin(s, func() error {
		_, err := u.c.meta.CreateVolume(u.c.life, u.spec(s.name))
		return err
	})
}

// restore begins a lazy restore of a sparse backup.
func (u *user) restore() {
	s := &subject{name: u.newName(), last: restoring, backup: make(backup, volumeBytes)}
	for range pick(u.c, 0, 1, 1, 3) {
		copy(s.backup[below(u.c, volumeBytes):], u.c.noise(below(u.c, int64(2*stretchBytes))))
	}
	s.image = (&image{data: s.backup}).clone()
	u.begin(s, func() error {
		_, err := u.c.meta.CloneBackup(u.c.life, u.spec(s.name), "backup", []byte("access"))
		return err
	})
	if u.c.oneIn(2) { // before anything else has reached its copysets
		u.finishRestore()
	}
}

func (u *user) finishRestore() {
	s := u.current
	u.detach(restored, func(o *open) error {
		for off := int64(0); off < volumeBytes; off += stretchBytes {
			if s.backup.Empty(off, off+stretchBytes) {
				continue
			}
			if err := o.Fill(o.g.life, s.backup[off:][:stretchBytes], off); err != nil {
				return err
			}
		}
		return o.DetachBackup(o.g.life)
	})
}

func (u *user) flatten() {
	u.detach(flattened, func(o *open) error { return o.Flatten(o.g.life, func(_, _ int64) {}) })
}

// detach makes the volume independent of its source.
func (u *user) detach(state string, work func(*open) error) {
	u.insist("detach "+u.current.name, func() (err error) {
		var id backend.VolumeID
		u.perhapsChanging(func() { id, err = u.owner.ID(), u.owner.g.explain(work(u.owner)) })
		if err != nil {
			u.closeVolume()
		} else {
			u.c.detached.Store(id, true)
		}
		return err
	})
	u.current.last, u.current.depth, u.current.backup = state, 0, nil
}

// perhapsChanging runs a command on the open volume, in half of the cases while changes are in flight.
func (u *user) perhapsChanging(command func()) {
	if u.c.oneIn(2) {
		u.change(command)
	} else if u.ready() {
		command()
	}
}

func (u *user) snapshot() {
	s := u.current
	snap := snapshot{name: s.name + "@" + u.newName(), depth: s.depth}
	u.perhapsChanging(func() {
		snap.image = s.clone()
		u.insist("create "+snap.name, func() error {
			_, err := u.c.meta.CreateSnapshots(u.c.life, []string{snap.name})
			return unless(backend.ErrExists, err)
		})
		s.snapshots = append(s.snapshots, snap)
	})
}

func (u *user) removeSnapshot() {
	s := u.current
	i := below(u.c, len(s.snapshots))
	u.insist("remove "+s.snapshots[i].name, func() error {
		_, err := u.c.meta.RemoveSnapshot(u.c.life, s.snapshots[i].name)
		return unless(backend.ErrNotFound, err)
	})
	s.snapshots = slices.Delete(s.snapshots, i, i+1)
	snapshotRemoved.Reached()
}

// knownSnapshot returns a snapshot of which no sector is in doubt.
func (u *user) knownSnapshot() snapshot {
	snap := pick(u.c, u.current.snapshots...)
	if len(snap.doubtful) > 0 {
		u.checkOther(snap.name, snap.image, nil)
	}
	return snap
}

func (u *user) clone() {
	snap := u.knownSnapshot()
	s := &subject{image: snap.clone(), name: u.newName(), last: cloned, depth: snap.depth + 1}
	u.begin(s, func() error {
		source, err := u.c.meta.Volume(u.c.life, snap.name)
		if err == nil {
			_, err = u.c.meta.CloneVolume(u.c.life, source.ID, s.name)
		}
		return err
	})
}

func (u *user) rollBack() {
	s, snap := u.current, u.knownSnapshot()
	u.closeVolume()
	u.insist("roll back to "+snap.name, func() error {
		g := u.c.anyGateway()
		return g.explain(g.rollBack(s.name, snap.name))
	})
	s.image, s.last = snap.clone(), rolledBack
}

// rollBack takes the steps that package gateway takes.
func (g *gateway) rollBack(name, snapshot string) error {
	from, err := g.open(snapshot, backend.OpenExclusive, nil)
	if err != nil {
		return err
	}
	defer from.close()
	o, err := g.open(name, backend.OpenRollback, nil)
	if err != nil {
		return err
	}
	defer o.close()
	if err := o.AwaitClaim(g.life); err != nil {
		return err
	}
	if err := g.meta.MarkRollback(g.life, o.ID(), o.Epoch(), true); err != nil {
		return err
	}
	if err := o.RollBack(g.life, from.Volume, func(_, _ int64) {}); err != nil {
		return err
	}
	return g.meta.MarkRollback(g.life, o.ID(), o.Epoch(), false)
}
