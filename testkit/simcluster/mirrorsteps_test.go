//go:build planted && !race

package simcluster

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	exports "github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/nbd/mirror"
)

func (s *mirrorSite) write() {
	if s.head == nil {
		if h, err := s.any().Open(s.t.Context(), "a"); err == nil {
			defer h.Release()
			s.demand(errors.Is(h.Write(s.t.Context(), []byte{1}, 0), backend.ErrReadOnly), "the secondary %d takes a write", s.number)
		}
		return
	}
	for range 3 {
		s.change(s.rnd.IntN(2), 1+s.rnd.IntN(8))
	}
	s.note("site %d writes %v", s.number, *s.head)
}

func (s *mirrorSite) change(volume, blocks int) { s.changeBlocks(volume, blocks, s.rnd.Int64N) }

// changeBlocks changes some blocks, each of which choose picks among so many.
func (s *mirrorSite) changeBlocks(volume, blocks int, choose func(int64) int64) {
	ctx := s.t.Context()
	var h *exports.Handle
	s.insist(func() (err error) { h, err = s.any().Open(ctx, mirrored[volume]); return err })
	defer h.Release()
	for n := range blocks {
		next, block := *s.head, choose(h.Info().Size/mirrorStride)
		s.writes++
		if n%4 == 1 {
			next[volume][block] = 0
			s.must(h.Zero(ctx, block*mirrorStride, mirrorStride))
		} else {
			next[volume][block] = s.writes
			s.must(h.Write(ctx, bytes.Repeat(binary.BigEndian.AppendUint32(nil, s.writes), blockBytes/4), block*mirrorStride))
		}
		s.become(&next)
	}
}

func (s *mirrorSite) grow() {
	g := s.any()
	v, err := g.Volume(g.life, mirrored[s.rnd.IntN(2)])
	s.must(err)
	_, err = g.ResizeVolume(g.life, v.Name, min(v.Size+2*mirrorStride, volumeBytes))
	s.note("site %d grows %s: %v", s.number, v.Name, err)
	s.demand(err == nil == (s.head != nil), "only a primary can grow")
	if s.head != nil {
		s.become(new(s.contents(""))) // Restored metadata may have forgotten an earlier growth, whose blocks return.
	}
}

func (s *mirrorSite) snapshot() (name string) {
	name = fmt.Sprint("user", len(s.log))
	_, err := s.any().CreateSnapshots(s.t.Context(), []string{"a@" + name, "b@" + name})
	s.note("site %d makes %s: %v", s.number, name, err)
	s.demand(err == nil == (s.head != nil), "only a primary gets snapshots")
	if err == nil {
		s.snapshots[name], s.keeps[name] = *s.head, true
	}
	return name
}

func (s *mirrorSite) someSnapshot(volume int) (name string) {
	all, _ := s.any().Snapshots(s.t.Context(), mirrored[volume])
	if len(all) > 0 {
		_, name, _ = backend.SplitSnapshot(all[s.rnd.IntN(len(all))].Name)
	}
	return name
}

// removeSnapshot also tries those of the mirror.
func (s *mirrorSite) removeSnapshot() {
	name := s.someSnapshot(0)
	_, err := s.any().RemoveSnapshot(s.t.Context(), "a@"+name)
	s.note("site %d removes %s: %v", s.number, name, err)
	if err == nil {
		delete(s.keeps, name)
		delete(s.other().keeps, name)
	}
}

func (s *mirrorSite) rollBack() {
	g, volume := s.any(), s.rnd.IntN(2)
	name := s.someSnapshot(volume)
	to, known := s.snapshots[name]
	if !known {
		return
	}
	name = mirrored[volume] + "@" + name
	_, err := g.BeginRollback(g.life, name, true)
	s.note("site %d rolls back to %s: %v", s.number, name, err)
	if err == nil {
		s.demand(s.head != nil, "a secondary is rolled back")
		s.insist(func() error { return g.FinishRollback(g.life, name, noProgress) })
		next := *s.head
		next[volume] = to[volume]
		s.become(&next)
	}
}

// command runs a command, which a fault may interrupt.
func (s *mirrorSite) command(what string, force bool, call func(*mirror.Service, context.Context, string, bool) (api.Mirror, error)) (m api.Mirror, err error) {
	g, ended := s.any(), make(chan struct{})
	ctx, cancel := context.WithTimeout(g.life, 5*time.Minute)
	defer cancel()
	s.running.Go(func() { m, err = call(g.mirrors, ctx, "b", force); close(ended) })
	s.disturbed = s.rnd.IntN(3) == 0
	if s.disturbed {
		time.Sleep(time.Duration(s.rnd.Int64N(int64(10 * time.Millisecond << s.rnd.IntN(9)))))
		[]func(){s.crash, s.other().crash, s.partition, s.other().partition}[s.rnd.IntN(4)]()
	}
	<-ended
	s.note("site %d %s with force %v: %+v, %v", s.number, what, force, m, err)
	s.demand(ctx.Err() != context.DeadlineExceeded, "the command hangs")
	time.Sleep(100 * time.Millisecond) // The last call of a dead gateway arrives.
	return m, cmp.Or(err, g.life.Err())
}

func (s *mirrorSite) demote(force bool) {
	_, err := s.command("demotes", force, (*mirror.Service).Demote)
	s.observe(force)
	s.demand(err != nil || s.head == nil, "the site is not demoted")
}

func (s *mirrorSite) promote(force bool) {
	before := s.status()
	planned := before.State == "released"
	m, err := s.command("promotes", force, (*mirror.Service).Promote)
	s.demand(err == nil || !force || s.disturbed || before.LagSeconds == nil, "a site with a complete round is not promoted")
	if err == nil && s.head == nil {
		s.checkWhole(s.contents(""), m.SyncedAt)
	}
	s.observe(force)
	if err != nil {
		return
	}
	s.demand(s.head != nil, "the site is not promoted")
	s.demand(!planned || m.LostSince != "" || s.handedOver == nil || *s.head == *s.handedOver, "a planned switch has %v, want %v", s.head, s.handedOver)
}

// observe follows a change of the role, and checks where the state of a demoted site has gone.
func (s *mirrorSite) observe(forced bool) {
	status := s.status()
	if status.Role == "primary" == (s.head != nil) {
		return
	}
	got := s.contents("")
	if s.head == nil {
		s.checkWhole(got, "") // The time in the status may be that of a round which this site has sent since.
		s.become(&got)
		return
	}
	name, newest := "", time.Time{}
	if forced { // A round of the other site may have arrived already.
		all, err := s.any().Snapshots(s.t.Context(), "a")
		s.must(err)
		for _, v := range all {
			if _, short, _ := backend.SplitSnapshot(v.Name); strings.HasPrefix(short, pairing.KindDiverged) && v.CreatedAt.After(newest) {
				name, newest = short, v.CreatedAt
			}
		}
		s.demand(got == *s.head || s.status().State != "yielded", "the site that has yielded shows %v, want %v", got, *s.head)
		got = s.contents("@" + name)
	}
	s.demand(got == *s.head, "the demoted site has kept %v, want %v", got, *s.head)
	s.become(nil)
	if !forced {
		s.handedOver = &got
		s.demand(s.other().contents("") == got, "the other site lacks the last round")
		return
	}
	s.snapshots[name], s.keeps[name] = got, true
}

// restore loses snapshots and growth, and in a directory the newer writes. It must not turn half a round into a primary.
func (s *mirrorSite) restore() {
	before := s.head
	s.become(nil)
	s.goBack()
	if before != nil {
		s.until[*before] = time.Now()
	}
	s.handedOver = nil
	for _, one := range s.sites {
		clear(one.keeps)
	}
	if s.status().Role != "primary" {
		return
	}
	got := s.contents("")
	if s.cluster == nil {
		s.checkWhole(got, "")
	} else {
		for i, name := range mirrored {
			v, err := s.any().Volume(s.t.Context(), name)
			s.must(err)
			known := v.Size / mirrorStride
			s.demand(before != nil && slices.Equal(got[i][:known], before[i][:known]), "the restored primary has %v, want %v", got, before)
		}
	}
	s.become(&got)
}
