//go:build planted && !race

package simcluster

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume"
)

// tracked is the model of a volume or a snapshot in a history. Only the first block of each chunk is ever written,
// and it is filled with one byte.
type tracked struct {
	id   backend.VolumeID
	name string
	// blocks has the last acknowledged byte of each chunk. atBackup is nil if the backup does not have the volume.
	blocks, atBackup []byte
	// sinceBackup has every state of blocks from the backup on.
	sinceBackup [][]byte
	// of is the volume of a snapshot, and source the snapshot that a clone was made from.
	of, source *tracked
	owner      *open
	// touched says that a command has changed it after the backup, and moved that this command was a move.
	recycled, deleted, touched, moved bool
}

// undisturbed says whether the backup has the volume or snapshot, and all that it depends on, as they are now.
func (v *tracked) undisturbed() bool {
	return v == nil || v.atBackup != nil && !v.touched && v.source.undisturbed() && (v.of == nil || !v.of.deleted && v.of.source.undisturbed())
}

// stranded says whether a source of this clone has moved after the backup, and has no owner. Nobody can then tell
// restored metadata where that source is, since the owner of a clone knows only the clone's own segments.
func (v *tracked) stranded() bool {
	if v.source == nil {
		return false
	}
	from := v.source.of
	return from.moved && from.owner == nil || from.stranded()
}

// history runs random commands on the volumes of a cluster, one at a time, and keeps their models.
type history struct {
	*nemesis
	all   []*tracked
	names int
	// midway is called at those moments within a command at which the metadata show it half done.
	midway func()
}

func (h *history) newName() string {
	h.names++
	return fmt.Sprint("n", h.names)
}

func (h *history) having(wanted func(*tracked) bool) []*tracked {
	return slices.DeleteFunc(slices.Clone(h.all), func(v *tracked) bool { return !wanted(v) })
}

func (h *history) snapshotsOf(v *tracked) []*tracked {
	return h.having(func(s *tracked) bool { return s.of == v && !s.deleted })
}

// step runs one command. The cluster may refuse it as busy.
func (h *history) step() error {
	volumes := h.having(func(v *tracked) bool { return v.of == nil && !v.deleted })
	if len(volumes) == 0 || h.oneIn(15) {
		return h.create()
	}
	type command struct {
		name string
		run  func(*tracked) error
	}
	v := pick(h.cluster, volumes...)
	commands := []command{
		{"write", h.write}, {"write", h.write}, {"write", h.write}, {"zero", h.zero}, {"close", h.closeVolume}, {"snapshot", h.snapshot},
		{"snapshot", h.snapshot}, {"flatten", h.flatten}, {"move", h.move}, {"resize", h.resize}, {"rename", h.rename}, {"remove", h.remove},
	}
	if v.recycled {
		commands = []command{{"recover", h.recover}, {"purge", h.purge}}
	} else if len(h.snapshotsOf(v)) > 0 {
		commands = append(commands, []command{{"clone", h.clone}, {"clone", h.clone}, {"clone", h.clone}, {"rollback", h.rollBack}, {"unsnap", h.removeSnapshot}}...)
	}
	c := pick(h.cluster, commands...)
	err := c.run(v)
	h.log.Info("COMMAND: "+c.name, "volume", v.name, "id", v.id, "blocks", fmt.Sprint(v.blocks), "err", err)
	v.touched, v.sinceBackup = true, append(v.sinceBackup, slices.Clone(v.blocks))
	time.Sleep(pick(h.cluster, 0, 50*time.Millisecond)) // The reaper and the purger may or may not get their turn.
	return unless(backend.ErrBusy, err)
}

func (h *history) create() error {
	segmentSize := int64(segmentBytes)
	if h.seed%2 == 0 { // enough segments to form a batch
		segmentSize = chunkBytes
	}
	info, err := h.meta.CreateVolume(h.life, volumeSpec(h.newName(), volumeBytes, segmentSize))
	if err != nil {
		return err
	}
	v := &tracked{id: info.ID, name: info.Name, blocks: make([]byte, volumeBytes/chunkBytes)}
	h.all = append(h.all, v)
	return h.write(v)
}

func (h *history) openVolume(v *tracked) (err error) {
	if v.owner == nil {
		v.owner, err = h.anyGateway().open(v.name, backend.OpenExclusive, nil)
	}
	return err
}

func (h *history) closeVolume(v *tracked) error {
	if v.owner != nil {
		v.owner.close()
		v.owner = nil
	}
	return nil
}

func (h *history) write(v *tracked) error {
	if err := h.openVolume(v); err != nil {
		return err
	}
	i := below(h.cluster, int64(len(v.blocks)))
	v.blocks[i] = byte(1 + below(h.cluster, 255))
	return v.owner.write(i*chunkBytes, slices.Repeat(v.blocks[i:i+1], blockBytes))
}

func (h *history) zero(v *tracked) error {
	if err := h.openVolume(v); err != nil {
		return err
	}
	i := below(h.cluster, int64(len(v.blocks)))
	v.blocks[i] = 0
	return v.owner.do(&volume.Request{Op: backend.OpZero, Off: i * chunkBytes, Len: pick(h.cluster, int64(blockBytes), chunkBytes)})
}

func (h *history) snapshot(v *tracked) error {
	name := "@" + h.newName()
	made, err := h.meta.CreateSnapshots(h.life, []string{v.name + name})
	if err == nil {
		h.all = append(h.all, &tracked{id: made[0].ID, name: name, blocks: slices.Clone(v.blocks), of: v})
	}
	return err
}

func (h *history) removeSnapshot(v *tracked) error {
	s := pick(h.cluster, h.snapshotsOf(v)...)
	_, err := h.meta.RemoveSnapshot(h.life, v.name+s.name)
	s.deleted, s.touched = err == nil, true
	return err
}

func (h *history) clone(v *tracked) error {
	s := pick(h.cluster, h.snapshotsOf(v)...)
	info, err := h.meta.CloneVolume(h.life, s.id, h.newName())
	if err == nil {
		h.all = append(h.all, &tracked{id: info.ID, name: info.Name, blocks: slices.Clone(s.blocks), source: s})
	}
	return err
}

func (h *history) rollBack(v *tracked) error {
	s := pick(h.cluster, h.snapshotsOf(v)...)
	err := errors.Join(h.closeVolume(v), h.anyGateway().rollBack(v.name, v.name+s.name))
	if err == nil {
		clear(v.blocks[copy(v.blocks, s.blocks):])
	}
	return err
}

func (h *history) flatten(v *tracked) error {
	if err := h.openVolume(v); err != nil {
		return err
	}
	v.touched = true
	return v.owner.Flatten(h.life, noProgress)
}

// unburden flattens a volume and its clones, and removes its snapshots.
func (h *history) unburden(v *tracked) (err error) {
	for _, c := range h.having(func(c *tracked) bool { return c == v || c.source != nil && c.source.of == v && !c.recycled }) {
		err = errors.Join(err, h.flatten(c))
	}
	for err == nil && len(h.snapshotsOf(v)) > 0 {
		err = h.removeSnapshot(v)
	}
	time.Sleep(100 * time.Millisecond)
	return err
}

// move takes a volume to the other pool. Some moves stop after a part of the segments, and are finished by the next.
func (h *history) move(v *tracked) error { return h.moveSegments(v, h.oneIn(3)) }

// moveSegments is a move. With alone, the volume first loses its snapshots and clones.
func (h *history) moveSegments(v *tracked, alone bool) error {
	if !h.pooled {
		if err := h.addPool(); err != nil {
			return err
		}
	}
	info, err := h.meta.Volume(h.life, v.name)
	err = errors.Join(err, h.openVolume(v))
	if alone {
		err = errors.Join(err, h.unburden(v))
	}
	if err != nil {
		return err
	}
	pool := secondPool
	if info.Pool == secondPool {
		pool = backend.DefaultPool
	}
	if info, err = h.meta.BeginMove(h.life, v.id, pool, 0); err != nil {
		return err
	}
	v.owner.SetInfo(info)
	misplaced, err := h.meta.Misplaced(h.life, v.id, pool)
	for len(misplaced) > 0 && err == nil {
		some := misplaced[:pick(h.cluster, 1, len(misplaced))]
		misplaced = misplaced[len(some):]
		var moving sync.WaitGroup
		moving.Go(func() { err = volume.Opens(v.owner.only).Move(h.life, some, noProgress) })
		time.Sleep(below(h.cluster, 50*time.Millisecond))
		h.midway()
		moving.Wait()
		for _, other := range h.all {
			other.touched = other.touched || other.readsFrom(v)
		}
		v.moved = true
		if h.oneIn(6) {
			return err
		}
	}
	if err != nil {
		return err
	}
	return h.meta.EndMove(h.life, v.id)
}

func (h *history) resize(v *tracked) error {
	v.blocks = append(v.blocks, 0)
	info, err := h.meta.ResizeVolume(h.life, v.name, int64(len(v.blocks))*chunkBytes)
	if v.owner != nil {
		v.owner.SetInfo(info)
	}
	return err
}

func (h *history) rename(v *tracked) error {
	name := h.newName()
	err := errors.Join(h.closeVolume(v), errOf(h.meta.RenameVolume(h.life, v.id, name)))
	if err == nil {
		v.name = name
	}
	return err
}

func (h *history) remove(v *tracked) error {
	err := errors.Join(h.closeVolume(v), errOf(h.meta.RemoveVolume(h.life, v.name)))
	v.recycled = err == nil
	return err
}

func (h *history) recover(v *tracked) error {
	v.recycled = false
	return errOf(h.meta.RecoverVolume(h.life, v.id, ""))
}

func (h *history) purge(v *tracked) error {
	for _, gone := range append(h.snapshotsOf(v), v) {
		gone.deleted, gone.touched = true, true
	}
	segments, err := h.meta.PurgeVolume(h.life, v.id)
	for i := 0; i < len(segments) && err == nil; i++ {
		err = h.operator.Delete(h.life, v.id, segments[i].Chunks)
		h.midway()
	}
	if err != nil {
		return err
	}
	return h.meta.PurgeDone(h.life, v.id)
}

// readsFrom says whether v is a volume, or may need its chunks as a snapshot or a clone.
func (v *tracked) readsFrom(volume *tracked) bool {
	return v != nil && (v == volume || v.of.readsFrom(volume) || v.source.readsFrom(volume))
}
