package chunkstore

import (
	"context"
	"errors"
	"fmt"
	"runtime"

	"github.com/opencurve/curve-nbd/backend"
)

// BlockSum is exported for tests.
var BlockSum = blockSum

// Layout tells tests where the parts of a chunk file are.
func Layout(chunkSize int64) (tableOff, sealOff, dataOff int64) {
	l := layoutOf(chunkSize)
	return tableStart, l.sealOff, l.dataOff
}

const tableStart = tableOff

// PlantedBugs are the names that WithBug takes.
var PlantedBugs = []string{"skip dirty mark", "skip table write", "skip directory sync", "skip sync at open", "skip data sync", "skip reconcile", "close unsynced"}

// LayerBugs are more of them, which need snapshots.
var LayerBugs = []string{"lose the rest of a block", "free without hiding", "entries before data", "merge without a sync", "hide late", "write below a snapshot"}

// ForgottenMerge is a bug that TestMergedLayerStaysAway finds.
const ForgottenMerge = "forget a merge"

// TrustedWriteOut is a bug that needs Options.WriteBehind.
const TrustedWriteOut = "write out instead of a sync"

// WithBug breaks the store on purpose.
func (o Options) WithBug(name string) Options {
	if name != "" && !plantable {
		panic("bugs can be planted only with the build tag planted")
	}
	switch name {
	case "":
	case PlantedBugs[0]:
		o.planted |= skipDirtyMark
	case PlantedBugs[1]:
		o.planted |= skipTableWrite
	case PlantedBugs[2]:
		o.planted |= skipDirSync
	case PlantedBugs[3]:
		o.planted |= skipOpenSync
	case PlantedBugs[4]:
		o.planted |= skipDataSync
	case PlantedBugs[5]:
		o.planted |= skipReconcile
	case PlantedBugs[6]:
		o.planted |= closeUnsynced
	case LayerBugs[0]:
		o.planted |= skipInherited
	case LayerBugs[1]:
		o.planted |= skipHiding
	case LayerBugs[2]:
		o.planted |= entriesFirst
	case LayerBugs[3]:
		o.planted |= mergeUnsynced
	case LayerBugs[4]:
		o.planted |= lateHiding
	case LayerBugs[5]:
		o.planted |= sinkShown
	case TrustedWriteOut:
		o.planted |= trustWriteOut
	case ForgottenMerge:
		o.planted |= mergeForgotten
	default:
		panic(fmt.Sprintf("no bug named %q", name))
	}
	return o
}

// CleanIdle does what the cleaner does to chunks that have been idle for Options.CleanAfter.
func (s *Store) CleanIdle() { s.marks.cleanIdle(0) }

// EvictAll puts every chunk that it can out of memory.
func (s *Store) EvictAll() {
	for i := range s.index.shards {
		for _, c := range s.index.appendChunks(nil, i) {
			s.cache.evict(c, syncFirst)
		}
	}
}

// CatchUps is how often a merge copies while clients go on.
const CatchUps = catchUps

// MergeDuring begins a merge, and keeps it from the layers of the chunk while the volume goes over to v and
// writes data at 0.
func (s *Store) MergeDuring(ref backend.ChunkRef, v Versions, data []byte) error {
	st, merged := s.layers.stacks.get(ref.ID), make(chan error)
	st.mu.RLock()
	go func() { merged <- s.Merge(context.Background(), 1, ref) }()
	for st.mu.TryRLock() { // until the merge waits for it
		st.mu.RUnlock()
		runtime.Gosched()
	}
	s.layers.publish(map[backend.VolumeID]Versions{1: v})
	s.layers.setLayers(st, append(st.layers, v.Head))
	all := st.viewOf(ref, 1)
	_, err := s.layers.changeLayer(&backend.Op{Kind: backend.OpWrite, Volume: 1, Chunk: all.layer(v.Head), Len: int64(len(data)), Data: data}, all.below())
	st.mu.RUnlock()
	return errors.Join(err, <-merged)
}
