//go:build planted && !race

package simcluster

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// These steps of the model of mirrors keep a fault up for a while. They demand that the mirror says so, that a forced
// promotion works meanwhile, and that rounds arrive by themselves once the cause is gone.

// position is a block of one of the mirrored volumes.
type position struct {
	volume int
	block  int64
}

// endure runs one fault, from a state in which this site sends to the other one.
func (s *mirrorSite) endure() {
	if s.head == nil {
		s = s.other()
	}
	if s.head == nil || s.other().head != nil {
		return
	}
	s.cure()
	s.insist(func() error {
		if s.status().State == "refused" || s.other().status().State == "promoting" {
			_, _ = s.other().any().mirrors.Demote(s.t.Context(), "a", true)
		}
		return errOf(s.any().mirrors.Sync(s.t.Context(), "a"))
	})
	if s.rnd.IntN(2) == 0 { // The fault then meets an unfinished round.
		s.write()
		if s.rnd.IntN(2) == 0 {
			s.snapshot()
			s.write()
		}
		time.Sleep(time.Duration(s.rnd.Int64N(int64(12 * time.Second))))
	}
	faults := []func(){s.endureFullSecondary, s.endureFullPrimary, s.endureDamagedPrimary, s.endureDamagedSecondary, s.endureCutOff, s.other().endureCutOff}
	faults[s.rnd.IntN(len(faults))]()
}

func (s *mirrorSite) endureFullSecondary() {
	free := s.other().fillDisk()
	defer free()
	s.change(s.rnd.IntN(2), 1)
	s.demandProblem("no space")
	if s.rnd.IntN(2) == 0 {
		s.other().takeOver()
		return
	}
	free()
	s.demandRound()
}

func (s *mirrorSite) endureFullPrimary() {
	s.write()
	defer s.fillDisk()()
	s.demandRound()
}

func (s *mirrorSite) endureDamagedPrimary() {
	before := *s.head
	volume := s.rnd.IntN(2)
	s.change(volume, 1)
	at := position{volume, 0}
	for before[volume][at.block] == s.head[volume][at.block] {
		at.block++
	}
	if !s.rot(at, s.head[volume][at.block]) {
		return
	}
	if s.rnd.IntN(2) == 0 {
		s.snapshot()
		clear(s.other().keeps)
	}
	s.demandProblem("damaged")
	s.cure()
	s.demandRound()
}

func (s *mirrorSite) endureDamagedSecondary() {
	other := s.other()
	at := position{s.rnd.IntN(2), s.rnd.Int64N(mirrorBlocks)}
	// The block is one of the round that is shown, or of the one that arrives.
	other.rot(at, []contents{other.contents(""), *s.head}[s.rnd.IntN(2)][at.volume][at.block])
	s.write()
	if s.rnd.IntN(2) == 0 {
		other.takeOver()
	} else {
		s.demandRound()
	}
}

// endureCutOff cuts one gateway of a cluster off from its chunkservers, and perhaps from its MDS. Rounds must go on through
// the other one. A directory is cut off from the other site.
func (s *mirrorSite) endureCutOff() {
	primary := s
	if s.head == nil {
		primary = s.other()
	}
	var heals []func()
	heal := func() {
		for _, heal := range heals {
			heal()
		}
		s.cutOff, heals = -1, nil
	}
	defer heal()
	if c := s.cluster; c != nil {
		s.cutOff = s.rnd.IntN(2)
		from := pick(c.cluster, c.servers, c.machines())
		s.note("%s is cut off from %d machines", s.host(s.cutOff), len(from))
		for _, m := range from {
			heals = append(heals, c.net.Block(attachHost(s.cutOff), m.host), c.net.Block(m.host, attachHost(s.cutOff)))
		}
		primary.write()
		primary.demandRound()
		return
	}
	s.note("site %d is cut off", s.number)
	for i := range s.other().gateways {
		heals = append(heals, s.wan.Block(s.host(0), s.other().host(i)), s.wan.Block(s.other().host(i), s.host(0)))
	}
	primary.change(0, 1)
	primary.demandProblem("unreachable")
	heal()
	primary.demandRound()
}

// takeOver promotes a secondary by force, whatever is wrong with it. Both sites must then report two primaries.
func (s *mirrorSite) takeOver() {
	m, err := s.any().mirrors.Promote(s.t.Context(), "a", true)
	s.note("site %d takes over: %+v, %v", s.number, m, err)
	s.must(err)
	s.checkWhole(s.contents(""), m.SyncedAt)
	s.observe(true)
	for _, site := range s.sites {
		site.insist(func() error { return site.checkProblem("both sites are primaries") })
	}
}

// checkArrived returns nil if the other site shows what this one holds.
func (s *mirrorSite) checkArrived() error {
	if got, err := s.other().read(""); err != nil || got != *s.head || s.status().Error != "" && !strings.Contains(s.status().Error, "lacks some snapshots") {
		return fmt.Errorf("the sites stay %+v and %+v (%v)", s.status(), s.other().status(), err)
	}
	return nil
}

func (s *mirrorSite) demandRound() {
	s.t.Helper()
	s.insistFor(fullCopyTime, s.checkArrived)
}

func (s *mirrorSite) checkProblem(cause string) error {
	g := s.any()
	_, err := g.mirrors.List(g.life, "")
	all := g.mirrors.Troubles()
	if slices.ContainsFunc(all, func(t backend.Trouble) bool { return strings.Contains(t.What, cause) }) {
		return nil
	}
	return errors.Join(err, fmt.Errorf("site %d reports %v, and nothing of %q", s.number, all, cause))
}

// demandProblem demands that a primary names a cause, and goes on doing so, unless the round has arrived all the same.
func (s *mirrorSite) demandProblem(cause string) {
	s.t.Helper()
	check := func() error {
		if s.checkArrived() == nil {
			return nil
		}
		return s.checkProblem(cause)
	}
	s.insistFor(5*time.Minute, check)
	for range 5 {
		time.Sleep(time.Duration(s.rnd.Int64N(int64(6 * time.Second))))
		s.must(check())
	}
}

// fillDisk leaves only the reserve free.
func (s *mirrorSite) fillDisk() (free func()) {
	s.note("the disk of site %d is full", s.number)
	if c := s.cluster; c != nil {
		c.servers[0].disk.direct().SetFree(1 << 30)
		time.Sleep(time.Second)
		return func() {
			c.servers[0].disk.direct().SetFree(-1)
			time.Sleep(time.Second)
		}
	}
	s.full.Store(true)
	s.reserve.Allow(1 << 27) // more than it gives between two looks at the disk
	return func() { s.full.Store(false) }
}

func (s *mirrorSite) space() (disk.Space, error) {
	if s.full.Load() {
		return disk.Space{Total: 1 << 40}, nil
	}
	return disk.Space{Free: 1 << 39, Total: 1 << 40}, nil
}

// rot damages all copies that the site has of a write, unless it has damage at that position already.
func (s *mirrorSite) rot(at position, write uint32) (done bool) {
	if _, has := s.rotten[at]; has || write == 0 {
		return false
	}
	synctest.Wait()
	block := bytes.Repeat(binary.BigEndian.AppendUint32(nil, write), blockBytes/4)
	damage := func(content []byte, flip func(off int64) error) {
		for off := 0; off+blockBytes <= len(content); off += 512 {
			if bytes.Equal(content[off:][:blockBytes], block) {
				s.must(flip(int64(off) + 100))
				s.rotten[at], done = write, true
			}
		}
	}
	if c := s.cluster; c != nil {
		d := &c.servers[0].disk
		for _, file := range d.chunkFiles() {
			damage(d.content(file), func(off int64) error { return d.direct().Flip(file, off, 0) })
		}
	} else {
		s.must(filepath.WalkDir(filepath.Join(s.dir, "chunks"), func(path string, entry fs.DirEntry, err error) error {
			if err != nil || entry.IsDir() {
				return err
			}
			f, err := os.OpenFile(path, os.O_RDWR, 0)
			if err != nil {
				return err
			}
			defer f.Close()
			content, err := os.ReadFile(path)
			damage(content, func(off int64) error { return errOf(f.WriteAt([]byte("rot"), off)) })
			return err
		}))
	}
	s.note("write %d rots at site %d: %v", write, s.number, done)
	return done
}

// cure overwrites the blocks of a primary that may be damaged.
func (s *mirrorSite) cure() {
	for at, write := range s.rotten {
		if s.head[at.volume][at.block] == write {
			s.changeBlocks(at.volume, 1, func(int64) int64 { return at.block })
		}
	}
}
