//go:build planted && !race

package simcluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/volume"
)

// In some seeds, the cluster has a second pool. Volumes then move back and forth under all faults, while another gateway
// reads the registers without a lease.

const secondPool = "bulk"

var (
	volumeMoved     = planted.MarkRare("move: a volume reaches the other pool")
	moveInterrupted = planted.MarkRare("move: an attempt is interrupted")
)

func (n *nemesis) addPool() error {
	if err := n.meta.CreatePool(n.life, backend.Pool{Name: secondPool, Replicas: n.replicas, Domain: backend.DomainMachine}); err != nil {
		return err
	}
	for range n.replicas {
		if err := n.await("a chunkserver starts", n.addServer(secondPool).serves); err != nil {
			return err
		}
	}
	n.pooled, n.copysets = true, n.copysets+firstCopysets
	_, err := n.settle()
	return err
}

// checkPools fails the run if a replica is outside the pool of its copyset.
func (c *cluster) checkPools(all []backend.CopysetInfo) {
	for _, info := range all {
		for _, id := range info.Peers {
			if m := c.server(id); m != nil && m.pool != info.Pool {
				c.violate("%v of pool %q has a replica on %s, in pool %q", info.ID, info.Pool, m.host, m.pool)
			}
		}
	}
}

func (o *open) only(_ context.Context, step func(*volume.Volume) error) error { return step(o.Volume) }

func noProgress(_, _ int64) {}

// moveTo takes the steps that the task of a gateway takes.
func (o *open) moveTo(pool string) error {
	g := o.g
	_, err := g.meta.BeginMove(g.life, o.ID(), pool, 0)
	var misplaced []backend.SegmentIndex
	if err == nil {
		misplaced, err = g.meta.Misplaced(g.life, o.ID(), pool)
	}
	if err == nil {
		err = volume.Opens(o.only).Move(g.life, misplaced, noProgress)
	}
	if err == nil {
		err = g.meta.EndMove(g.life, o.ID())
	}
	if err != nil {
		moveInterrupted.Reached()
	} else if len(misplaced) > 0 {
		volumeMoved.Reached()
	}
	return g.explain(err)
}

// orderRetirement retires a chunkserver in the background. With several pools, it first waits until the new
// chunkservers of that pool have registered, since a pool with fewer remaining disks than replicas refuses new volumes.
func (n *nemesis) orderRetirement(m *machine) {
	joins := func(other *machine) bool { return other.pool == m.pool && !other.gone && other.id() == 0 }
	n.order("retire "+m.host, func() error {
		for n.pooled && slices.ContainsFunc(n.servers, joins) && n.sleep(100*time.Millisecond) {
		}
		return n.meta.Retire(n.life, m.id())
	})
}

// spec describes a new volume. One that may move has enough segments to form a batch.
func (u *user) spec(name string) backend.VolumeSpec {
	if u.c.pooled {
		return volumeSpec(name, volumeBytes, chunkBytes)
	}
	return volumeSpec(name, volumeBytes, segmentBytes)
}

func (u *user) move() {
	pool := pick(u.c, backend.DefaultPool, secondPool)
	u.insist("move "+u.current.name, func() (err error) {
		u.perhapsChanging(func() { err = u.owner.moveTo(pool) })
		if err != nil {
			u.closeVolume()
		}
		if errors.Is(err, backend.ErrConflict) { // a task repeats it
			return fmt.Errorf("%w: %v", backend.ErrBusy, err)
		}
		return err
	})
}

// keepMoving moves the registers between the pools. It leaves an attempt that fails unfinished.
func (l *load) keepMoving() {
	l.c.movingLoad.Store(l)
	for l.c.sleep(below(l.c, time.Second)) {
		if o := l.owner.Load(); o != nil && !l.paused.Load() {
			if l.c.oneIn(2) {
				time.AfterFunc(below(l.c, 50*time.Millisecond), l.burst)
			}
			l.c.log.Info("MOVE", "gateway", o.g.host, "err", o.moveTo(pick(l.c, backend.DefaultPool, secondPool)))
			l.readAll()
		}
	}
}

// Survey sometimes begins a write that the answer misses, when a move asks which registers of a batch have changed.
func (w watchedChunks) Survey(ctx context.Context, q backend.Survey, chunks []backend.ChunkRef) map[backend.ChunkID][]backend.Extent {
	found := w.Chunks.Survey(ctx, q, chunks)
	if l := w.g.c.movingLoad.Load(); l != nil && q.View == l.info.ID && len(chunks) > segmentBytes/chunkBytes && l.c.oneIn(2) {
		l.c.tasks.Go(func() { l.write(l.owner.Load(), int(l.callers.Add(1)), 1, blockBytes) })
		l.c.sleep(time.Millisecond)
	}
	return found
}

// follow opens a volume as a gateway in standby does. No renewal tells this open of a move.
func (g *gateway) follow(name string) (*open, error) {
	v, _, err := volume.Follow(g.life, g.meta, g.chunks, name, volume.Options{Log: g.log})
	return &open{Volume: v, g: g}, err
}

// keepFollowing reads the registers without a lease.
func (l *load) keepFollowing() {
	for l.c.sleep(100 * time.Millisecond) {
		if o, err := l.c.anyGateway().follow(l.name); err == nil {
			stop := context.AfterFunc(o.g.life, func() { _ = o.Close(o.g.life) })
			for caller := int(l.callers.Add(1)); l.c.sleep(below(l.c, 400*time.Millisecond)); {
				if !l.paused.Load() && !l.read(o, caller, below(l.c, int64(registers))) {
					break
				}
			}
			if stop() {
				_ = o.Close(o.g.life)
			}
		}
	}
}
