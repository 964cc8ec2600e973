//go:build planted && !race

// The phases in this file aim at two hazards of the raft library, which storage/raft/raftnode/doc.go lists with their
// defences. Each needs a coincidence that hundreds of seeds with random faults alone may not bring about.

package simcluster

import (
	"errors"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
)

var (
	readOvertaken = planted.MarkRare("raft: a log is compacted while it is read for a follower")
	termOvertaken = planted.MarkRare("raft: an election happens while a replica stores its term again")
)

// standstill is a step at which a goroutine of one replica is to stand still for standstillTime.
type standstill struct {
	of     replicaID
	before step
}

type step int

const (
	readingLastEntry step = iota
	storingTermAgain
)

const standstillTime = 5 * time.Second

// standStill delays the caller if the cluster has a standstill for this replica and step, and says whether it did.
func (r *replica) standStill(before step) bool {
	s := r.c.standstill.Load()
	return s != nil && *s == standstill{replicaID{r.host, r.group}, before} && r.c.standstill.CompareAndSwap(s, nil) && r.c.sleep(standstillTime)
}

// beforeLastEntry is called when raft has read the entry before the last.
func (l watchedLog) beforeLastEntry(last uint64) {
	if l.r.standStill(readingLastEntry) && errors.Is(l.Log.GetLog(last, new(raft.Log)), raft.ErrLogNotFound) {
		readOvertaken.Reached()
	}
}

// hazards is a volume in a cluster of three chunkservers and no other clients. Its first chunk is in the copyset that
// meets the hazards.
type hazards struct {
	*nemesis
	volume  *open
	want    *image
	copyset backend.CopysetID
	// otherChunk is in another copyset.
	otherChunk int
}

func (n *nemesis) meetHazards() error {
	o, err := n.newVolume("hazards", coldBytes)
	if err != nil {
		return err
	}
	h := &hazards{nemesis: n, volume: o, want: &image{data: make([]byte, coldBytes)}}
	defer o.close()
	segment, err := n.meta.AllocateSegment(n.life, o.ID(), o.Epoch(), 0)
	if err != nil {
		return err
	}
	h.copyset = segment.Chunks[0].Copyset
	h.otherChunk = slices.IndexFunc(segment.Chunks, func(c backend.ChunkRef) bool { return c.Copyset != h.copyset })
	if h.otherChunk < 0 {
		return errors.New("all chunks of a segment are in one copyset")
	}
	for _, meet := range []func() error{h.compactDuringRead, h.electDuringHeartbeat} {
		if err := meet(); err != nil {
			return err
		}
		if err := h.check(); err != nil {
			return err
		}
	}
	return nil
}

// compactDuringRead has a leader drop its whole log between two reads for a follower. The second read then gets the
// placeholder that stands for the last entry of the raft snapshot, and the follower must never store that.
func (h *hazards) compactDuringRead() error {
	h.inject(pick(h.cluster, kill, powerCut, partitioned), pick(h.cluster, h.followers()...), forever)
	for range 2 {
		if err := h.write(0, blockBytes); err != nil {
			return err
		}
		time.Sleep(time.Second)
	}
	// When its request to the follower has timed out, the leader reads the missed entries again.
	h.standstill.Store(&standstill{replicaID{h.record.leader(h.copyset).host, h.copyset}, readingLastEntry})
	if err := h.await("the leader reads its log again", func() bool { return h.standstill.Load() == nil }); err != nil {
		return err
	}
	if err := h.dropLog(); err != nil {
		return err
	}
	h.healAllBut(nil)
	time.Sleep(standstillTime)
	return nil
}

// electDuringHeartbeat has the others elect a new leader while a candidate handles a heartbeat of the old one. Raft stores
// the old term again for that, which must not undo the new term.
func (h *hazards) electDuringHeartbeat() error {
	followers := h.followers()
	candidate, next := followers[0], followers[1]
	h.inject(partitioned, candidate, forever)
	time.Sleep(2*time.Second + below(h.cluster, time.Second))
	h.standstill.Store(&standstill{replicaID{candidate.host, h.copyset}, storingTermAgain})
	h.healAllBut(nil)
	time.Sleep(time.Second)
	stands := h.standstill.Swap(nil) == nil
	if h.operator.TransferLeader(h.life, h.copyset, next.id()) == nil && stands {
		termOvertaken.Reached()
	}
	time.Sleep(standstillTime)
	return nil
}

func (h *hazards) followers() []*machine {
	leader := h.record.leader(h.copyset)
	return slices.DeleteFunc(slices.Clone(h.servers), func(m *machine) bool { return m == leader })
}

func (h *hazards) write(chunk int, length int64) error {
	off, data := int64(chunk)*chunkBytes+length*below(h.cluster, chunkBytes/length), h.noise(length)
	copy(h.want.data[off:], data)
	return h.inTime("a write", func() error { return h.volume.write(off, data) })
}

// dropLog makes the replicas drop all entries of the copyset. They drop the last one only when it lies far back in the
// log that all copysets share, so another copyset fills that log.
func (h *hazards) dropLog() error {
	const length = stretchBytes / 2 // larger writes would go to places
	for range (h.logLimit + h.segmentBytes) / length {
		if err := h.write(h.otherChunk, length); err != nil {
			return err
		}
	}
	h.snapshotAll(h.copyset)
	time.Sleep(100 * time.Millisecond)
	return nil
}

// check demands that the copyset takes a write, settles, and has all the data.
func (h *hazards) check() error {
	if err := h.write(0, blockBytes); err != nil {
		return err
	}
	if _, err := h.settle(); err != nil {
		return err
	}
	return h.inTime("a read of the volume", func() error {
		got, err := h.volume.read(0, coldBytes)
		if err != nil {
			return err
		}
		return h.want.check(0, got)
	})
}
