//go:build planted && !race

package simcluster

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/testkit/tier"
	"github.com/opencurve/curve-nbd/testkit/virtual"
	"github.com/opencurve/curve-nbd/volume"
)

// twoPools is a cluster with a full volume "v" in its default pool.
type twoPools struct {
	*nemesis
	t     *testing.T
	owner *open
	data  []byte
	// rest is added to the pauses of busy clients.
	rest time.Duration
}

func withTwoPools(t *testing.T, test func(p twoPools)) {
	planted.Simulate()
	virtual.Run(t, func(t *testing.T) {
		p := twoPools{nemesis: &nemesis{cluster: newCluster(*firstSeed, "", t.TempDir()), copysets: firstCopysets}, t: t}
		p.firstServers, p.offlineAfter, p.data = 3, time.Hour, p.noise(volumeBytes)
		defer p.close()
		p.must(p.startSettled())
		p.must(p.addPool())
		_, err := p.meta.CreateVolume(p.life, volumeSpec("v", volumeBytes, segmentBytes))
		p.must(err)
		p.owner, err = p.gateways[0].Load().open("v", backend.OpenExclusive, nil)
		p.must(err)
		p.must(p.owner.write(0, p.data))
		test(p)
		if p.failed() {
			t.Error(p.violations)
		}
	})
}

func (p twoPools) must(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}

func (p twoPools) refused(err, kind error, says string) {
	p.t.Helper()
	if !errors.Is(err, kind) || !strings.Contains(err.Error(), says) {
		p.t.Errorf("got %v, want %v with %q", err, kind, says)
	}
}

func errOf[T any](_ T, err error) error { return err }

func (p twoPools) wantData(o *open) {
	p.t.Helper()
	if got, err := o.read(0, volumeBytes); err != nil || !bytes.Equal(got, p.data) {
		p.t.Errorf("the volume has other data (%v)", err)
	}
}

func (p twoPools) wantEmpty(pool string) {
	p.t.Helper()
	all, err := p.meta.Copysets(p.life)
	p.must(err)
	for _, info := range all {
		if chunks, err := p.operator.List(p.life, info.ID, 0, backend.MaxLayeredChunk); info.Pool == pool && (err != nil || len(chunks) > 0 || info.Chunks > 0) {
			p.t.Errorf("%v has %d chunks, and the MDS counts %d (%v)", info.ID, len(chunks), info.Chunks, err)
		}
	}
}

// busy has clients change and list the volume until stop, which returns the longest time that a change took.
func (p twoPools) busy() (stop func() time.Duration) {
	const clients = 4
	var stopped atomic.Bool
	var all sync.WaitGroup
	var longest [clients]time.Duration
	for i := range int64(clients) {
		all.Go(func() {
			const share = volumeBytes / (clients + 1) // one share spans both segments
			for ; !stopped.Load(); time.Sleep(p.rest + below(p.cluster, 5*time.Millisecond)) {
				ch := change{op: pick(p.cluster, backend.OpWrite, backend.OpWrite, backend.OpZero), length: 1 + below(p.cluster, int64(3*blockBytes))}
				ch.off = i*share + below(p.cluster, share-ch.length)
				if ch.op == backend.OpWrite {
					ch.data = p.noise(ch.length)
				}
				began := time.Now()
				err := p.owner.do(ch.request())
				longest[i] = max(longest[i], time.Since(began))
				if err = errors.Join(err, errOf(p.owner.Extents(p.life, 0, volumeBytes, 100, nil))); err != nil {
					p.t.Error(err)
					return
				}
				ch.applyTo(p.data, 0)
			}
		})
	}
	return func() time.Duration {
		stopped.Store(true)
		all.Wait()
		return slices.Max(longest[:])
	}
}

func TestVolumeInUseMovesBetweenPoolsAndLeavesNothing(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		for _, way := range slices.Repeat([][2]string{{"", secondPool}, {secondPool, ""}}, 3) {
			reader, err := p.owner.g.otherGateway().follow("v")
			p.must(err)
			p.wantData(reader)
			stop := p.busy()
			err = p.owner.moveTo(way[1])
			if longest := stop(); err != nil || longest > time.Second {
				t.Errorf("the move ends with %v, and a change took %v", err, longest)
			}
			p.wantData(p.owner)
			p.wantEmpty(way[0])
			p.refused(errOf(reader.Extents(p.life, 0, volumeBytes, 1, nil)), backend.ErrStaleEpoch, "")
			p.refused(errOf(reader.read(0, 1)), backend.ErrStaleEpoch, "")
			p.must(reader.Close(p.life))
		}
	})
}

func TestMoveToAPoolThatHasStoppedFailsNoClient(t *testing.T) {
	tier.SkipQuick(t)
	withTwoPools(t, func(p twoPools) {
		for _, m := range p.servers[3:] {
			m.stop(false)
		}
		for range 2 {
			const bound = 100 * time.Millisecond
			ended := make(chan error)
			go func() { ended <- p.owner.moveTo(secondPool) }()
			time.Sleep(500 * time.Millisecond)
			began := time.Now()
			p.data[0]++
			p.must(p.owner.write(0, p.data[:1]))
			if time.Since(began) > bound {
				t.Errorf("a write took %v, want at most %v", time.Since(began), bound)
			}
			p.refused(<-ended, backend.ErrUnreachable, "")
		}
		p.must(errOf(p.meta.CreateSnapshots(p.life, []string{"v@s"})))
		for _, m := range p.servers[3:] {
			m.start()
		}
		p.must(errOf(p.settle()))
		p.wantData(p.owner)
		p.owner.close()
		p.must(errOf(p.meta.RemoveVolume(p.life, "v")))
		time.Sleep(5 * time.Second)
		p.wantEmpty(secondPool)
	})
}

func TestNextOwnerWaitsUntilTheOldChunksAreFenced(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		other := p.owner.g.otherGateway()
		reader, err := other.follow("v")
		p.must(err)
		defer reader.Close(p.life)
		p.must(errOf(p.meta.BeginMove(p.life, p.owner.ID(), secondPool, 0)))
		p.must(moveSegment(p.life, p.owner.Volume, 1))
		step := p.copyOnly(0)
		for _, m := range p.servers[:3] { // the MDS records the switch, but cannot fence
			p := m.process.Load()
			p.die()
			p.net.Kill()
		}
		_, err = p.meta.SwitchCopies(p.life, p.owner.ID(), p.owner.Epoch(), step)
		p.owner.g.crash()
		if err == nil {
			t.Fatal("the switch has ended without a fence")
		}
		p.refused(errOf(other.open("v", backend.OpenTakeOver, nil)), backend.ErrUnreachable, "fence")
		for _, m := range p.servers[:3] {
			m.stop(false)
			m.start()
		}
		p.must(errOf(p.settle()))
		next, err := other.open("v", backend.OpenTakeOver, nil)
		p.must(err)
		p.wantData(next)
		p.refused(errOf(reader.read(0, 1)), backend.ErrStaleEpoch, "")
	})
}

// firstPassOnly skips the steps of a move that switch segments.
func (o *open) firstPassOnly() volume.Opens {
	calls := 0
	return func(ctx context.Context, step func(*volume.Volume) error) error {
		calls++
		if calls > 1 {
			return nil
		}
		return o.only(ctx, step)
	}
}

// copyOnly copies a segment without switching it, and returns the step for that.
func (p twoPools) copyOnly(index backend.SegmentIndex) backend.MoveStep {
	p.t.Helper()
	p.must(errOf(p.meta.BeginMove(p.life, p.owner.ID(), secondPool, 0)))
	p.must(p.owner.firstPassOnly().Move(p.life, []backend.SegmentIndex{index}, noProgress))
	steps, err := p.meta.AdvanceCopies(p.life, backend.MoveAdvance{Volume: p.owner.ID(), Index: index})
	p.must(err)
	return steps[0]
}

func TestCancelledMoveNeedsNothingOfTheNewPool(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		stop := p.busy()
		p.copyOnly(0)
		p.copyOnly(1)
		stop()
		grown, err := p.meta.ResizeVolume(p.life, "v", 2*volumeBytes)
		p.owner.SetInfo(grown)
		p.must(errors.Join(err, p.owner.write(volumeBytes, p.data[:1])))
		for _, m := range p.servers[3:] {
			m.stop(false)
		}
		p.must(p.owner.moveTo(backend.DefaultPool))
		p.must(errOf(p.meta.CreateSnapshots(p.life, []string{"v@s"})))
		p.wantData(p.owner)
		for _, m := range p.servers[3:] {
			m.start()
		}
		time.Sleep(15 * time.Second)
		p.wantEmpty(secondPool)
	})
}

func TestPoolsRefuseWhatCannotWork(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		create := func(name string, replicas int, domain backend.FailureDomain) error {
			return p.meta.CreatePool(p.life, backend.Pool{Name: name, Replicas: replicas, Domain: domain})
		}
		move := func(id backend.VolumeID, pool string, bytes int64) error {
			return errOf(p.meta.BeginMove(p.life, id, pool, bytes))
		}
		p.must(create(secondPool, 3, backend.DomainMachine))
		p.refused(create(secondPool, 2, backend.DomainMachine), backend.ErrExists, "cannot change")
		p.refused(create("default", 3, backend.DomainMachine), backend.ErrInvalid, "another name")
		p.refused(create("A b", 3, backend.DomainMachine), backend.ErrInvalid, "lowercase")
		p.refused(create("x", 0, backend.DomainMachine), backend.ErrInvalid, "1 to 7")
		p.refused(create("x", 3, "rack"), backend.ErrInvalid, "disk, machine or zone")
		p.must(create("racks", 2, backend.DomainZone))
		for range 2 { // they have the same zone
			p.must(p.await("a chunkserver starts", p.addServer("racks").serves))
		}
		p.refused(errOf(p.meta.CreateVolume(p.life, backend.VolumeSpec{Name: "w", Size: 1, Pool: "racks"})), backend.ErrInvalid, "one zone for each replica (1 of 2")
		p.refused(errOf(p.meta.CreateVolume(p.life, backend.VolumeSpec{Name: "w", Size: 1, Pool: "x"})), backend.ErrNotFound, "pool list")
		p.refused(errOf(p.meta.Register(p.life, backend.ServerInfo{UUID: "old", Address: "a:1", PeerAddress: "a:2"})), backend.ErrNotFound, "upgrade")
		p.refused(move(p.owner.ID(), secondPool, 95<<30), backend.ErrNoSpace, "no room for 95GiB")

		snapshots, err := p.meta.CreateSnapshots(p.life, []string{"v@monday"})
		p.must(err)

		clone, err := p.meta.CloneIntoPool(p.life, snapshots[0].ID, "c", secondPool, false)
		p.must(errors.Join(err, errOf(p.meta.RemoveSnapshot(p.life, "v@monday"))))

		if v, _ := p.meta.Volume(p.life, "v"); v.Pool != "" || v.MovingFrom != "" || clone.Pool != secondPool {
			t.Errorf("the volume is %+v, and its clone %+v", v, clone)
		}
	})
}

func TestEmptyPoolCanLoseItsDisksAndBeRemoved(t *testing.T) {
	tier.SkipQuick(t)
	withTwoPools(t, func(p twoPools) {
		p.must(p.owner.moveTo(secondPool))
		p.refused(p.meta.RemovePool(p.life, secondPool), backend.ErrBusy, "has volumes")
		for _, m := range p.servers[3:] {
			p.must(p.meta.Retire(p.life, m.id()))
		}
		time.Sleep(25 * time.Second)
		p.refused(p.meta.CheckPool(p.life, secondPool), backend.ErrInvalid, "a disk that does not retire")
		p.must(p.owner.moveTo(backend.DefaultPool))
		p.refused(p.meta.RemovePool(p.life, secondPool), backend.ErrBusy, "has disks")
		p.must(p.await("the disks retire", func() bool {
			all, err := p.meta.Servers(p.life)
			return err == nil && !slices.ContainsFunc(all, func(s backend.ServerInfo) bool { return s.State == backend.ServerRetiring })
		}))
		for _, m := range p.servers[3:] {
			m.stop(false)
			p.must(p.await("a chunkserver is forgotten", func() bool { return p.meta.Forget(p.life, m.id()) == nil }))
		}
		p.must(p.meta.RemovePool(p.life, secondPool))
		p.record.leader(mdsGroup).stop(false)
		if all, err := p.meta.Copysets(p.life); err != nil || len(all) != firstCopysets {
			t.Errorf("the next MDS has %d copysets (%v)", len(all), err)
		}
		p.wantData(p.owner)
	})
}

func TestPoolWithTooFewRemainingDisksServesIOAndTakesVolumesAfterAReplacement(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		create := func(name string) error {
			return errOf(p.meta.CreateVolume(p.life, volumeSpec(name, volumeBytes, segmentBytes)))
		}
		dead := p.servers[2]
		dead.stop(false)
		p.must(create("before"))
		p.must(p.meta.Retire(p.life, dead.id()))
		p.refused(create("after"), backend.ErrInvalid, "add disks with --pool default")
		p.data = p.noise(volumeBytes)
		p.must(p.owner.write(0, p.data))
		p.wantData(p.owner)

		replacement := p.addServer("")
		p.must(p.await("the replacement has registered", func() bool { return replacement.id() != 0 }))
		p.must(create("after"))
	})
}

func TestPoolGoesOnAfterTheLossOfAllReplicas(t *testing.T) {
	tier.SkipQuick(t)
	withTwoPools(t, func(p twoPools) {
		spec := volumeSpec("lost", volumeBytes, segmentBytes)
		spec.Pool = secondPool
		p.must(errOf(p.meta.CreateVolume(p.life, spec)))
		lost, err := p.owner.g.open("lost", backend.OpenExclusive, nil)
		p.must(err)
		p.must(lost.write(0, p.data))
		lost.close()
		snapshots, err := p.meta.CreateSnapshots(p.life, []string{"lost@s"})
		p.must(err)
		p.must(errOf(p.meta.CloneIntoPool(p.life, snapshots[0].ID, "clone", backend.DefaultPool, false)))
		disks := p.servers[3:]
		forget := func() error {
			time.Sleep(10 * time.Second)
			return p.meta.Forget(p.life, disks[0].id())
		}
		disks[0].stop(false)
		disks[1].stop(false)
		p.refused(p.owner.moveTo(secondPool), backend.ErrUnreachable, "")
		p.refused(forget(), backend.ErrBusy, "count on it")
		disks[2].stop(false)
		p.refused(forget(), backend.ErrBusy, "data of lost, clone:")
		p.must(errOf(p.meta.RemoveVolume(p.life, "lost")))
		p.refused(forget(), backend.ErrBusy, "data of clone:")
		p.must(errOf(p.meta.RemoveVolume(p.life, "clone")))
		p.must(errors.Join(forget(), p.meta.Forget(p.life, disks[1].id()), p.meta.Forget(p.life, disks[2].id())))
		p.must(p.owner.moveTo(backend.DefaultPool))
		p.must(p.await("the recycle bin is empty", func() bool {
			bin, err := p.meta.Recycled(p.life)
			return err == nil && len(bin) == 0
		}))
		for range disks {
			p.must(p.await("a chunkserver starts", p.addServer(secondPool).serves))
		}
		p.must(p.await("the pool takes the volume", func() bool { return p.owner.moveTo(secondPool) == nil }))
		p.wantData(p.owner)
	})
}

func TestStoppedPoolDoesNotHoldUpThePurgesOfOthers(t *testing.T) {
	tier.SkipQuick(t)
	withTwoPools(t, func(p twoPools) {
		p.must(p.owner.moveTo(secondPool))
		p.owner.close()
		for _, m := range p.servers[3:] {
			m.stop(false)
		}
		p.must(errOf(p.meta.CreateVolume(p.life, volumeSpec("w", volumeBytes, segmentBytes))))
		p.must(errors.Join(errOf(p.meta.RemoveVolume(p.life, "v")), errOf(p.meta.RemoveVolume(p.life, "w"))))
		time.Sleep(130 * time.Second)
		if bin, err := p.meta.Recycled(p.life); err != nil || len(bin) != 1 || bin[0].Name != "v" {
			t.Errorf("the recycle bin has %+v (%v)", bin, err)
		}
	})
}

func moveSegment(ctx context.Context, v *volume.Volume, index backend.SegmentIndex) error {
	only := func(_ context.Context, step func(*volume.Volume) error) error { return step(v) }
	return volume.Opens(only).Move(ctx, []backend.SegmentIndex{index}, noProgress)
}
