//go:build planted && !race

package simcluster

import (
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/internal/planted"
)

var sourceDamaged = planted.MarkRare("fault: the source of a catch-up has a damaged chunk")

// damageSource has a chunkserver catch up from one that cannot read a chunk, in a cluster of three. The third has the
// only good copy, and is mostly away. That may cost this chunk until the third returns, but no other volume. And no
// read of the chunk may ever return other data than was written.
func (n *nemesis) damageSource() error {
	o, err := n.newVolume("hurt", chunkBytes)
	if err != nil {
		return err
	}
	defer o.close()
	segment, err := n.meta.AllocateSegment(n.life, o.ID(), o.Epoch(), 0)
	if err != nil {
		return err
	}
	chunk, want := segment.Chunks[0], &image{data: n.noise(chunkBytes)}
	behind := pick(n.cluster, n.servers...)
	n.inject(pick(n.cluster, kill, powerCut, partitioned), behind, forever)
	err = n.inTime("filling a volume", func() (err error) {
		for off := int64(0); off < chunkBytes && err == nil; off += stretchBytes / 2 {
			err = o.write(off, want.data[off:][:stretchBytes/2])
		}
		return err
	})
	if err != nil {
		return err
	}
	time.Sleep(n.cleanAfter) // the follower applies the last write
	n.snapshotAll(chunk.Copyset)
	time.Sleep(2 * n.cleanAfter)
	// rewrite returns a write of one block, which want already has.
	rewrite := func() func() error {
		off, block := blockBytes*below(n.cluster, int64(chunkBytes/blockBytes)), n.noise(blockBytes)
		copy(want.data[off:], block)
		return func() error { return o.write(off, block) }
	}
	// After a power cut, only a peer can tell rot in a dirty chunk from a torn write.
	away := !n.oneIn(3)
	dirty := away && n.oneIn(2)
	if dirty {
		if err := n.inTime("a write that makes the chunk dirty", rewrite()); err != nil {
			return err
		}
	}

	source := n.record.leader(chunk.Copyset)
	others := slices.DeleteFunc(slices.Clone(n.servers), func(m *machine) bool { return m == behind || m == source })
	if source == behind || len(others) != 1 {
		return fmt.Errorf("%s leads %v while it is away", source.host, chunk.Copyset)
	}
	third := others[0]
	if away {
		third.excused.Store(true)
		defer third.excused.Store(false)
		n.inject(pick(n.cluster, kill, partitioned, hungDisk), third, forever)
	}
	if dirty {
		n.inject(powerCut, source, forever)
	}
	n.harm(source, fileKind{func(d *drive) []string {
		return keep(d.chunkFiles(), func(file string) bool { id, _ := chunkOfFile(file); return id == chunk.ID })
	}, sourceDamaged, sourceDamaged})
	n.healAllBut([]*machine{third})
	written := make(chan error, 1)
	if n.oneIn(3) {
		written <- nil
	} else { // an entry for the damaged chunk must not hold up those of other volumes
		write := rewrite()
		n.tasks.Go(func() { written <- write() })
	}
	if err := n.awaitClients(stepsToShow); err != nil {
		return err
	}

	var got []byte
	read := make(chan error, 1)
	n.tasks.Go(func() {
		err := <-written
		if err == nil {
			got, err = o.read(0, chunkBytes)
		}
		read <- err
	})
	time.Sleep(time.Second + below(n.cluster, 2*time.Second))
	n.healAllBut(nil)
	if err := n.inTime("a read of the damaged chunk", func() error { return <-read }); err != nil {
		return err
	}
	if err := want.check(0, got); err != nil {
		return err
	}
	return n.mendAll()
}

// mendAll returns when no replica is damaged, so that the fault budget is whole again.
func (n *nemesis) mendAll() error {
	resume := n.pauseLoad()
	defer resume()
	n.pauseUsers(true)
	defer n.pauseUsers(false)
	n.rotten = slices.Clone(n.servers) // damage may have been copied
	err := n.scrubRotten()
	n.rotten = nil
	return err
}

func (n *nemesis) pauseUsers(paused bool) {
	for _, u := range n.users {
		u.paused.Store(paused)
	}
}
