//go:build planted && !race

package simcluster

import (
	"bytes"
	"time"

	"github.com/opencurve/curve-nbd/internal/planted"
)

var lastWriteRots = planted.MarkRare("fault: the last write to a raft log rots")

// rotLastWrite has two of three chunkservers acknowledge a write and lose power. On one of them, that write to the log rots, so
// that it looks torn. This one and the third return first. They must not go on without the write.
func (n *nemesis) rotLastWrite() error {
	o, err := n.newVolume("tail", chunkBytes)
	if err != nil {
		return err
	}
	defer o.close()
	want := &image{data: make([]byte, chunkBytes)}
	write := func() error {
		copy(want.data, n.noise(blockBytes))
		return n.inTime("a write", func() error { return o.write(0, want.data[:blockBytes]) })
	}
	first := below(n.cluster, 3)
	behind, rotten, away := n.servers[first], n.servers[(first+1)%3], n.servers[(first+2)%3]
	n.inject(pick(n.cluster, kill, powerCut), behind, forever)
	for range 2 {
		time.Sleep(time.Second)
		if err := write(); err != nil {
			return err
		}
	}
	n.inject(powerCut, rotten, forever)
	n.inject(powerCut, away, forever)
	last := rotten.disk.lastLogWrite.Load()
	used := len(bytes.TrimRight(rotten.disk.content(last.Path)[last.Off:][:last.Len], "\x00"))
	if used > 0 {
		off := last.Off + int64(below(n.cluster, min(used, pick(n.cluster, 128, used))))
		if err := rotten.disk.direct().Flip(last.Path, off, 0); err != nil {
			return err
		}
		n.log.Warn("DAMAGE: the last write to the log rots", "host", rotten.host, "byte", off-last.Off)
		lastWriteRots.Reached()
	}
	n.healAllBut([]*machine{away})
	time.Sleep(2*time.Second + below(n.cluster, 3*time.Second))
	n.healAllBut(nil)
	if _, err := n.settle(); err != nil {
		return err
	}
	return n.inTime("a read of the last write", func() error {
		got, err := o.read(0, chunkBytes)
		if err != nil {
			return err
		}
		return want.check(0, got)
	})
}
