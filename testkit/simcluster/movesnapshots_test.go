//go:build planted && !race

package simcluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume"
)

// view is an open snapshot or clone, with what it must show.
type view struct {
	*open
	data []byte
}

func (p twoPools) openView(name string, data []byte) view {
	p.t.Helper()
	o, err := p.owner.g.otherGateway().open(name, backend.OpenExclusive, nil)
	p.must(err)
	return view{o, slices.Clone(data)}
}

func (p twoPools) snapshot(name string) view {
	p.t.Helper()
	p.must(errOf(p.meta.CreateSnapshots(p.life, []string{name})))
	return p.openView(name, p.data)
}

func (p twoPools) scribble(v view) {
	for range 6 {
		ch := change{op: pick(p.cluster, backend.OpWrite, backend.OpZero), length: 1 + below(p.cluster, int64(9*blockBytes))}
		ch.off = below(p.cluster, volumeBytes-ch.length)
		if ch.op == backend.OpWrite {
			ch.data = p.noise(ch.length)
		}
		p.must(v.do(ch.request()))
		ch.applyTo(v.data, 0)
	}
}

func (p twoPools) wantViews(all ...view) {
	p.t.Helper()
	for _, v := range all {
		p.data = v.data
		p.wantData(v.open)
	}
}

func (p twoPools) changes(v view, since string) []backend.Extent {
	p.t.Helper()
	base, err := volume.NewBaseline(p.life, p.meta, since)
	p.must(err)
	found, err := v.Changes(p.life, base, 0, volumeBytes, 1000, nil)
	p.must(err)
	return found
}

func TestSnapshotsAndOpenClonesFollowTheirVolume(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		views := []view{{p.owner, p.data}}
		for i := range 3 {
			views = append(views, p.snapshot(fmt.Sprint("v@", i)))
			p.scribble(views[0])
		}
		p.must(errOf(p.meta.CloneVolume(p.life, views[2].ID(), "c")))
		clone := p.openView("c", views[2].data)
		p.scribble(clone)
		idleReader, idleLister := p.openView("v@0", views[1].data), p.openView("v@2", nil)
		listed, _ := p.meta.ListSnapshots(p.life, "v")
		changed := p.changes(views[3], "v@1")
		for _, pool := range []string{secondPool, "", secondPool} {
			stop := p.busy()
			err := p.owner.moveTo(pool)
			if longest := stop(); err != nil || longest > time.Second {
				t.Fatalf("the move ends with %v, and a change took %v", err, longest)
			}
			p.wantViews(clone)
			p.must(clone.moveTo(pool))
			p.scribble(clone)
			p.wantViews(append(views, clone)...)
		}
		p.wantEmpty("")
		for _, m := range p.servers[:3] {
			m.stop(false)
		}
		p.wantViews(idleReader)
		if !slices.Equal(p.changes(idleLister, "v@1"), changed) {
			t.Error("the changes between two snapshots differ")
		}
		now, err := p.meta.ListSnapshots(p.life, "v")
		if !slices.EqualFunc(now, listed, func(a, b backend.VolumeInfo) bool {
			return a.ID == b.ID && a.Name == b.Name && a.CreatedAt.Equal(b.CreatedAt)
		}) {
			t.Errorf("the snapshots are %v (%v)", now, err)
		}
	})
}

func TestSnapshotsComeAndGoDuringAMove(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		head, views := view{p.owner, p.data}, []view{}
		for round, pool := range []string{secondPool, "", secondPool} {
			ended := make(chan error, 1)
			go func() { ended <- p.owner.moveTo(pool) }()
			for i := 0; len(ended) == 0; i++ {
				p.scribble(head)
				views = append(views, p.snapshot(fmt.Sprint("v@", round, "-", i)))
				if len(views) > 3 {
					gone := below(p.cluster, len(views))
					views[gone].close()
					p.must(errOf(p.meta.RemoveSnapshot(p.life, views[gone].Name())))
					views = slices.Delete(views, gone, gone+1)
				}
				p.wantViews(views...)
			}
			p.must(<-ended)
			time.Sleep(2 * time.Second) // the layers are merged
			p.wantViews(append(views, head)...)
		}
	})
}

func (p twoPools) wantSwitched(o *open, steps []backend.MoveStep, want ...bool) {
	p.t.Helper()
	if got, err := p.meta.SwitchCopies(p.life, o.ID(), o.Epoch(), steps...); err != nil || !slices.Equal(got, want) {
		p.t.Errorf("the outcomes of the switch are %v (%v), want %v", got, err, want)
	}
}

func TestLateCallsOfAMoveChangeNothing(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		step, old := p.copyOnly(0), slices.Clone(p.data[:blockBytes])
		p.must(errOf(p.meta.CreateSnapshots(p.life, []string{"v@s"})))
		p.wantSwitched(p.owner, []backend.MoveStep{step}, false)
		p.data[0]++
		p.must(errors.Join(p.owner.write(0, p.data[:1]), errOf(p.meta.RemoveSnapshot(p.life, "v@s"))))
		p.wantSwitched(p.owner, []backend.MoveStep{step}, false)
		p.must(p.owner.moveTo(secondPool))
		time.Sleep(3 * time.Second)
		late := backend.Graft{Snapshot: p.owner.ID().At(step.Since), Chunk: step.To.Chunks[0], Len: blockBytes, Data: old}
		_, _, err := p.operator.Adopt(p.life, late.Chunk.Copyset, late.Snapshot, new(uint64))
		p.must(err)
		p.refused(p.operator.Graft(p.life, late), backend.ErrConflict, "")
		p.wantData(p.owner)
	})
}

func TestMoveEndsThoughEachOpenIsShort(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		p.must(errOf(p.meta.BeginMove(p.life, p.owner.ID(), secondPool, 0)))
		p.must(volume.Opens(func(ctx context.Context, step func(*volume.Volume) error) error {
			err := p.owner.only(ctx, step)
			p.owner.close()
			p.owner = p.openView("v", nil).open
			p.scribble(view{p.owner, p.data})
			return err
		}).Move(p.life, []backend.SegmentIndex{0, 1}, noProgress))
		p.must(p.meta.EndMove(p.life, p.owner.ID()))
		p.wantData(p.owner)
		p.wantEmpty("")
	})
}
