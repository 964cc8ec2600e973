//go:build planted && !race

package simcluster

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	exports "github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/volume"
)

const storySteps = 80

// story is a random history of the volume "v" and its clients. Its steps come one after the other, but a write that
// was sent during a partition stays in flight until that ends.
type story struct {
	site
	onCurveBS bool
	rnd       *rand.Rand
	outposts  [3]*outpost
	actors    []*actor
	log       []string
	dying     sync.WaitGroup

	id backend.VolumeID
	// blocks has the byte that fills each of a few blocks, which are stride apart. snapshot is nil if there is none.
	blocks, snapshot []byte
	stride           int64
}

// outpost is a host with a gateway.
type outpost struct {
	*exports.Gateway
	number int
	meta   backend.Meta
	life   context.Context
	// kill ends the process at once, and free closes what it had.
	kill, free func()
	// heal is nil unless the host is cut off.
	heal func() error
	// pinned says that it has had a block device.
	pinned bool
}

func (s *story) note(format string, args ...any) {
	s.log = append(s.log, time.Now().Format("04:05.000 ")+fmt.Sprintf(format, args...))
}

func tellStory(seed uint64, at site) error {
	return withStory(seed, at, func(s *story) error {
		// The volume is a clone only at first, so it needs clients by then.
		if err := cmp.Or(s.arrive(s.outposts[0]), s.arrive(s.outposts[1])); err != nil {
			return err
		}
		for range storySteps {
			if err := s.step(); err != nil {
				return err
			}
		}
		return s.conclude()
	})
}

func withStory(seed uint64, at site, tell func(*story) error) (err error) {
	s := &story{site: at, rnd: rand.New(rand.NewPCG(seed, 2)), stride: chunkBytes}
	defer s.dying.Wait()
	for i := range s.outposts {
		s.outposts[i] = &outpost{number: i}
		if err := s.start(s.outposts[i]); err != nil {
			return err
		}
		defer s.bury(s.outposts[i])
	}
	s.onCurveBS = s.outposts[0].Traits().OtherWriters
	if err = s.create(s.outposts[0]); err == nil {
		err = tell(s)
	}
	if err != nil {
		err = fmt.Errorf("%w, after:\n%s", err, strings.Join(s.log, "\n"))
	}
	return err
}

func (s *story) step() error {
	o := s.outposts[s.rnd.IntN(len(s.outposts))]
	if o.heal != nil {
		if s.rnd.IntN(3) == 0 {
			return o.heal()
		}
		return nil
	}
	steps := []struct {
		weight int
		take   func(*outpost) error
	}{
		{8, s.arrive}, {5, s.comeBack}, {4, s.depart}, {6, s.readOne}, {10, s.writeOne}, {2, s.crash}, {2, s.replace}, {1, s.partition},
		{2, s.intrude}, {1, s.changeMDS}, {1, s.flatten}, {3, s.move}, {2, s.rollBack}, {2, s.purge}, {1, s.grow},
	}
	var urn []func(*outpost) error
	for _, one := range steps {
		urn = append(urn, slices.Repeat([]func(*outpost) error{one.take}, one.weight)...)
	}
	return urn[s.rnd.IntN(len(urn))](o)
}

// create makes the volume. On our cluster it is a clone with a segment for each block.
func (s *story) create(o *outpost) error {
	s.blocks, s.snapshot = []byte{251, 252, 253, 254}, nil
	spec := volumeSpec(fmt.Sprint("base", len(s.log)), 4*chunkBytes, chunkBytes)
	if s.onCurveBS {
		spec = backend.VolumeSpec{Name: "v", Size: 10 << 30}
	}
	v, err := o.CreateVolume(o.life, spec)
	if err != nil {
		return err
	}
	h, err := o.Open(o.life, v.Name)
	if err != nil {
		return err
	}
	for block, fill := range s.blocks {
		err = cmp.Or(err, s.send(h, backend.OpWrite, block, bytes.Repeat([]byte{fill}, blockBytes))())
	}
	h.Release()
	if err == nil && !s.onCurveBS {
		if _, err = o.CreateSnapshots(o.life, []string{v.Name + "@s"}); err == nil {
			v, err = o.CloneVolume(o.life, v.Name+"@s", "v")
		}
	}
	s.id = v.ID
	return err
}

// someone returns a random client that fits, or nil.
func (s *story) someone(fits func(*actor) bool) *actor {
	for _, i := range s.rnd.Perm(len(s.actors)) {
		if fits(s.actors[i]) {
			return s.actors[i]
		}
	}
	return nil
}

func (s *story) arrive(o *outpost) error {
	if len(s.actors) >= 4 {
		return s.depart(o)
	}
	a := &actor{role: roles[s.rnd.IntN(len(roles))], number: len(s.log), at: o}
	s.actors = append(s.actors, a)
	return s.connect(a)
}

func (s *story) comeBack(o *outpost) error {
	a := s.someone(func(a *actor) bool { return a.handle == nil && a.at == o })
	if a == nil {
		return nil
	} else if s.onCurveBS || !a.wrote || s.rnd.IntN(3) > 0 {
		return s.connect(a)
	}
	s.note("%v begins to attach", a)
	g, life, r := o.Gateway, o.life, s.request(a)
	s.dying.Go(func() {
		if h, err := g.Attach(life, r); err == nil {
			<-life.Done()
			h.Release()
		}
	})
	time.Sleep(time.Duration(s.rnd.Int64N(int64(20 * time.Millisecond))))
	return s.crash(o)
}

func (s *story) depart(*outpost) error {
	if a := s.someone((*actor).works); a != nil {
		s.note("%v detaches", a)
		a.handle.Release()
		s.forget(a)
	}
	return nil
}

func (s *story) readOne(*outpost) error {
	if a := s.someone((*actor).works); a != nil {
		return s.read(a, s.rnd.IntN(len(s.blocks)))
	}
	return nil
}

func (s *story) readAll() (err error) {
	for _, a := range s.actors {
		for block := 0; block < len(s.blocks) && a.works() && err == nil; block++ {
			err = s.read(a, block)
		}
	}
	return err
}

func (s *story) writeOne(*outpost) error {
	if a := s.someone(func(a *actor) bool { return a.works() && a.policy != attach.Reader }); a != nil {
		return s.beginWrite(a)()
	}
	return nil
}

func (s *story) start(o *outpost) error {
	meta, chunks, kill, err := s.site.connect(o.number)
	if err != nil {
		return err
	}
	life, die := context.WithCancel(context.Background())
	g := exports.New(meta, chunks, exports.Options{Owner: attachHost(o.number)})
	o.Gateway, o.meta, o.life = g, meta, life
	o.kill = func() { die(); kill() }
	o.free = func() { _, _, _ = meta.Close(), g.Close(life), chunks.Close() } // they reach nobody
	return nil
}

// bury kills the process of a gateway. The clients that remember nothing end with it.
func (s *story) bury(o *outpost) {
	o.kill()
	s.dying.Go(o.free)
	for _, a := range slices.Clone(s.actors) {
		if a.at == o && a.handle != nil {
			a.handle, a.mayFail = nil, a.shared
			if !a.remembers {
				s.forget(a)
			}
		}
	}
}

func (s *story) crash(o *outpost) error {
	s.note("gateway %d crashes", o.number)
	s.bury(o)
	return s.start(o)
}

// intrude has the gateway of a writer crash. Another client visits the volume, and may write, before the writer returns.
func (s *story) intrude(o *outpost) error {
	away := s.someone(func(a *actor) bool { return a.works() && a.wrote && a.remembers })
	if away == nil {
		return nil
	}
	visitor := &actor{role: role{name: "visitor", policy: attach.Roaming}, number: len(s.log), at: o}
	if err := cmp.Or(s.crash(away.at), s.outwait(o), s.connect(visitor)); err != nil {
		return err
	}
	err := s.read(visitor, 0)
	if err == nil && s.rnd.IntN(2) == 0 {
		err = s.beginWrite(visitor)()
	}
	visitor.handle.Release()
	if err = cmp.Or(err, s.connect(away)); err != nil {
		return err
	}
	return s.beginWrite(away)()
}

func (s *story) replace(o *outpost) error {
	s.note("gateway %d is replaced", o.number)
	handed := slices.DeleteFunc(slices.Clone(s.actors), func(a *actor) bool { return a.at != o || a.handle == nil })
	o.KeepForSuccessor("v")
	for _, a := range handed {
		a.handle.Release()
		a.stamp.Store(uint64(a.handle.Attachment().Stamp()))
		a.handle = nil
	}
	_ = o.Close(o.life) // it may have lost the volume
	s.bury(o)
	err := s.start(o)
	for _, a := range handed {
		err = cmp.Or(err, s.connect(a))
	}
	return err
}

func (s *story) partition(o *outpost) error {
	s.note("gateway %d is cut off", o.number)
	heal, finish := s.cut(o.number), func() error { return nil }
	time.Sleep(100 * time.Millisecond) // no proof of ownership is valid any more
	for _, a := range s.actors {
		a.mayFail = a.mayFail || a.at == o && a.shared
	}
	if a := s.someone(func(a *actor) bool { return a.at == o && a.works() && a.wrote }); a != nil {
		finish = s.beginWrite(a)
	}
	o.heal = func() error {
		s.note("gateway %d is back", o.number)
		heal()
		err := finish()
		time.Sleep(3 * time.Second)
		o.heal = nil
		return err
	}
	return s.outwait(o)
}

func (s *story) outwait(*outpost) error {
	time.Sleep(s.forgetsAfter())
	return nil
}

func (s *story) changeMDS(o *outpost) error {
	s.note("the MDS fails")
	s.failMDS()
	return s.purge(o)
}

// refusable passes on the error of work on the volume, unless the volume's state or its clients are the reason.
func (s *story) refusable(o *outpost, what string, err error) error {
	s.note("gateway %d %s: %v", o.number, what, err)
	if errors.Is(err, backend.ErrBusy) || errors.Is(err, backend.ErrNotSupported) {
		return nil
	}
	return err
}

// borrow takes a step of a task, which goes to the gateway that has the volume.
func (s *story) borrow(o *outpost, step func(*volume.Volume) error) error {
	err := o.Borrow(o.life, backend.VolumeInfo{ID: s.id, Name: "v"}, func(l *exports.Loan) error { return l.Do(o.life, step) })
	if elsewhere, is := errors.AsType[*exports.ElsewhereError](err); is {
		for _, other := range s.outposts {
			if attachHost(other.number) == elsewhere.Owner && other.heal == nil {
				return s.borrow(other, step)
			}
		}
	}
	return err
}

func (s *story) flatten(o *outpost) error {
	if s.onCurveBS {
		return nil
	}
	return s.refusable(o, "flattens", s.borrow(o, func(v *volume.Volume) error { return v.Flatten(o.life, noProgress) }))
}

// move has all clients read before the move has ended, when only the segments have changed.
func (s *story) move(o *outpost) error {
	pool := []string{backend.DefaultPool, secondPool}[s.rnd.IntN(2)]
	if err := cmp.Or(s.flatten(o), s.writeOne(o)); err != nil || s.onCurveBS {
		return err
	}
	pools := o.Traits().Pools
	if _, err := pools.BeginMove(o.life, s.id, pool, 0); err != nil {
		return s.refusable(o, "begins a move", err)
	}
	misplaced, err := pools.Misplaced(o.life, s.id, pool)
	for i := 0; i < len(misplaced) && err == nil; i++ {
		err = s.borrow(o, func(v *volume.Volume) error { return moveSegment(o.life, v, misplaced[i]) })
	}
	if err != nil {
		return s.refusable(o, "moves", err)
	}
	s.note("the segments have moved to %s", pool)
	return cmp.Or(s.readAll(), pools.EndMove(o.life, s.id))
}

// rollBack makes a snapshot or, if there is one, tries to roll back to it and removes it.
func (s *story) rollBack(o *outpost) error {
	if err := o.CheckKeptSnapshots("be rolled back"); err != nil {
		return s.refusable(o, "makes a snapshot", err)
	}
	if s.snapshot == nil {
		_, err := o.CreateSnapshots(o.life, []string{"v@s"})
		if err == nil {
			s.snapshot = slices.Clone(s.blocks)
		}
		return s.refusable(o, "makes a snapshot", err)
	}
	for range s.rnd.IntN(5) {
		_ = s.depart(o)
	}
	_, err := o.BeginRollback(o.life, "v@s", true)
	if err == nil {
		if err := cmp.Or(s.checkUnguarded(o), o.FinishRollback(o.life, "v@s", noProgress)); err != nil {
			return err
		}
		s.blocks = s.snapshot
		s.noteWriter(nil)
	}
	s.snapshot = nil
	return cmp.Or(s.refusable(o, "rolls back", err), errOf(o.RemoveSnapshot(o.life, "v@s")))
}

// purge goes on with another volume of the same name if it succeeds. No client of the old one may get at that.
func (s *story) purge(o *outpost) error {
	if _, err := o.RemoveVolume(o.life, "v", true); err != nil {
		return s.refusable(o, "purges", err)
	}
	s.note("gateway %d has purged the volume", o.number)
	if err := cmp.Or(s.checkUnguarded(o), s.create(o)); err != nil {
		return err
	}
	for _, a := range s.actors {
		a.outdated = true
	}
	for _, a := range s.actors {
		if a.at.heal != nil {
			if err := a.at.heal(); err != nil && !errors.Is(err, backend.ErrNotFound) {
				return err
			}
		}
		if a.handle != nil {
			if err := s.beginWrite(a)(); errors.Is(err, errOutdatedWrite) || errors.Is(err, errStuck) {
				return err
			}
			a.handle.Release()
		}
	}
	s.actors = nil
	return nil
}

// grow resizes the volume, after which every client can read its new end at once.
func (s *story) grow(o *outpost) error {
	v, err := o.Volume(o.life, "v")
	if err == nil {
		v, err = o.ResizeVolume(o.life, "v", v.Size+v.Geometry.SegmentSize)
	}
	s.note("gateway %d resizes: %v", o.number, err)
	for _, a := range s.actors {
		if err == nil && a.works() && !a.outdated {
			if err = s.send(a.handle, backend.OpRead, int(v.Size/s.stride)-1, make([]byte, blockBytes))(); err != nil {
				err = s.excuse(a, err)
			}
		}
	}
	return err
}

// conclude brings everybody back. When only outdated clients are left, they must hold nothing.
func (s *story) conclude() (err error) {
	for _, o := range s.outposts {
		if o.heal != nil {
			err = cmp.Or(err, o.heal())
		}
	}
	for _, a := range slices.Clone(s.actors) {
		if a.handle == nil {
			err = cmp.Or(err, s.connect(a))
		}
	}
	if err = cmp.Or(err, s.readAll()); err != nil {
		return err
	}
	for _, a := range s.actors {
		if !a.outdated {
			a.handle.Release()
			a.handle = nil
		}
	}
	o := s.outposts[0]
	return cmp.Or(s.outwait(o), errOf(o.RemoveVolume(o.life, "v", true)))
}
