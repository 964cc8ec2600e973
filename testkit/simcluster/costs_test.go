//go:build planted && !race

package simcluster

import (
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/storage/places"
)

const (
	// coldBytes is the data of the cluster during an absence.
	coldBytes = 8 * chunkBytes
	// fileOverhead is what a chunkserver may read of a chunk file without reading data: header, checksums and map.
	fileOverhead = 8 * blockBytes
	// readsOfChanged is how often a chunkserver may read what has changed: to replay, to compare and to send it.
	readsOfChanged = 4
)

var (
	absenceMeasured  = planted.MarkRare("cost: a chunkserver returns from an absence")
	absenceNewLeader = planted.MarkRare("cost: the leader changes during an absence")
	restartsMeasured = planted.MarkRare("cost: a chunkserver restarts many times")
)

// newVolume creates and opens a volume of one segment, in a cluster without faults.
func (n *nemesis) newVolume(name string, size int64) (*open, error) {
	if _, err := n.meta.CreateVolume(n.life, volumeSpec(name, size, size)); err != nil {
		return nil, err
	}
	return n.anyGateway().open(name, backend.OpenExclusive, nil)
}

// measureAbsence has a chunkserver miss a few changes, until the others have dropped their logs. No chunkserver may
// then read more than these changes explain.
func (n *nemesis) measureAbsence() error {
	o, err := n.newVolume("cold", coldBytes)
	if err != nil {
		return err
	}
	want := &image{data: n.noise(coldBytes)}
	err = n.inTime("filling a volume", func() (err error) {
		// Larger writes would go to places, which a start reads while the log names them.
		for off := int64(0); off < coldBytes && err == nil; off += stretchBytes / 2 {
			err = o.write(off, want.data[off:][:stretchBytes/2])
		}
		return err
	})
	if err != nil {
		return err
	}
	if err := n.checkpoint(); err != nil {
		return err
	}
	time.Sleep(3 * n.cleanAfter) // a chunk that is dirty in a crash is read whole

	away := n.leaderOrAny(n.anyCopyset(), n.servers)
	n.inject(pick(n.cluster, kill, powerCut, partitioned), away, forever)
	before := map[*machine]int64{}
	for _, m := range n.servers {
		before[m] = m.disk.dataRead.Load()
	}
	var changed int64
	for _, length := range []int64{stretchBytes, blockBytes, 2 * blockBytes} {
		ch := change{op: backend.OpWrite, off: length * below(n.cluster, coldBytes/length), length: length, data: n.noise(length)}
		if err := n.inTime("a write", func() error { return o.do(ch.request()) }); err != nil {
			return err
		}
		ch.applyTo(want.data, 0)
		changed += length
	}
	time.Sleep(places.IdleAfter + 2*time.Second)
	if n.oneIn(2) {
		if err := n.changeLeaders(away); err != nil {
			return err
		}
		absenceNewLeader.Reached()
	}
	n.healAllBut(nil)
	if _, err := n.settle(); err != nil {
		return err
	}
	absenceMeasured.Reached()
	for _, m := range n.servers {
		read, most := m.disk.dataRead.Load()-before[m], readsOfChanged*changed+fileOverhead*coldBytes/chunkBytes
		n.log.Info("COST of an absence", "host", m.host, "read", read, "allowed", most)
		if read > most {
			return fmt.Errorf("an absence costs too much: %s has read %d of %d KiB, while %s missed %d KiB", m.host, read>>10, coldBytes>>10, away.host, changed>>10)
		}
	}
	return n.inTime("reading and removing the volume", func() error {
		for copyset := range n.copysets { // so that the chunkserver that was away answers
			_ = n.operator.TransferLeader(n.life, backend.CopysetID(copyset+1), away.id()) // it may decline
		}
		got, err := o.read(0, coldBytes)
		if err == nil {
			err = want.check(0, got)
		}
		o.close()
		if err == nil {
			_, err = n.meta.RemoveVolume(n.life, o.Name())
		}
		return err
	})
}

// changeLeaders gives every copyset another leader, while one chunkserver is away.
func (n *nemesis) changeLeaders(away *machine) error {
	for i := range n.copysets {
		copyset := backend.CopysetID(i + 1)
		old := n.record.leader(copyset)
		err := n.await("a change of leader", func() bool {
			for _, m := range n.servers {
				if m != away && m != old {
					_ = n.operator.TransferLeader(n.life, copyset, m.id()) // the record shows whether it has worked
				}
			}
			return n.record.leader(copyset) != old
		})
		if err != nil {
			return err
		}
	}
	return nil
}

const (
	restarts = 20
	// logFiles is how many segments a log keeps, in use or spare, once it has needed them.
	logFiles = 12
)

// measureRestarts restarts a chunkserver again and again under load. Its log must then return to its limit.
func (n *nemesis) measureRestarts() error {
	m := pick(n.cluster, n.servers...)
	for range restarts {
		n.inject(pick(n.cluster, kill, powerCut), m, 0)
		n.wait(0)
		if err := n.await("a chunkserver starts", m.serves); err != nil {
			return err
		}
		time.Sleep(below(n.cluster, 200*time.Millisecond))
	}
	restartsMeasured.Reached()
	most := logFiles * n.segmentBytes
	for end := time.Now().Add(time.Minute); m.disk.allocated(logDir) > most; time.Sleep(time.Second) {
		if time.Now().After(end) {
			return fmt.Errorf("restarts grow the log: a minute after %d of them, that of %s takes %d KiB, more than %d", restarts, m.host, m.disk.allocated(logDir)>>10, most>>10)
		}
	}
	return nil
}
