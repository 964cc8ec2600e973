package chunkstore

import (
	"context"
	"errors"
	"fmt"
	"runtime"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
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

// TrustedDirectRead is a bug of small cold reads.
const TrustedDirectRead = "do not verify a direct read"

// IntentBugs are bugs of the intent log.
var IntentBugs = []string{"skip the replay", "replay after a kill", "skip a revocation", "remove a logged file", "overwrite a live half"}

// WithManualIntents leaves the background work of the intent log to TendIntents.
func (o Options) WithManualIntents() Options {
	o.manualIntents = true
	return o
}

// TendIntents does the background work of the intent log, as if flushes had asked for a ring.
func (s *Store) TendIntents() {
	s.intents.mu.Lock()
	s.intents.demand, s.intents.wantedAt = ringDemand, s.tick.Load()
	s.intents.mu.Unlock()
	s.intents.tend()
}

// PretendReadInFlight gives company to all later reads.
func (s *Store) PretendReadInFlight() { s.queues.small.inFlight.Add(1) }

// SyncChunk syncs one open chunk, as the background work does.
func (s *Store) SyncChunk(id backend.ChunkID) error {
	c, _ := s.index.lookup(id)
	return s.intents.syncer.flushNow(c)
}

// IdleIntents does that work after a long time without flushes.
func (s *Store) IdleIntents() {
	s.tick.Add(ringIdleTicks + 1)
	s.intents.tend()
}

var bugNamed = map[string]plantedBugs{
	IntentBugs[0]: skipReplay, IntentBugs[1]: replayAfterKill, IntentBugs[2]: skipRevocation, IntentBugs[3]: removeLogged, IntentBugs[4]: overwriteLiveHalf,
	TrustedDirectRead: trustDirectRead,
	"":                0, TrustedWriteOut: trustWriteOut, ForgottenMerge: mergeForgotten,
	PlantedBugs[0]: skipDirtyMark, PlantedBugs[1]: skipTableWrite, PlantedBugs[2]: skipDirSync, PlantedBugs[3]: skipOpenSync,
	PlantedBugs[4]: skipDataSync, PlantedBugs[5]: skipReconcile, PlantedBugs[6]: closeUnsynced,
	LayerBugs[0]: skipInherited, LayerBugs[1]: skipHiding, LayerBugs[2]: entriesFirst,
	LayerBugs[3]: mergeUnsynced, LayerBugs[4]: lateHiding, LayerBugs[5]: sinkShown,
}

// WithBug breaks the store on purpose.
func (o Options) WithBug(name string) Options {
	if name != "" && !planted.On {
		panic("bugs can be planted only with the build tag planted")
	}
	bug, known := bugNamed[name]
	if !known {
		panic(fmt.Sprintf("no bug named %q", name))
	}
	o.planted |= bug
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
const CatchUps = maxCopyRounds

// MergeDuring begins a merge, and keeps it from the layers of the chunk while the volume goes over to v and
// writes data at 0.
func (s *Store) MergeDuring(ref backend.ChunkRef, v Versions, data []byte) error {
	st, merged := s.layers.stacks.get(ref.ID), make(chan error)
	st.mu.rLock()
	go func() { merged <- s.Merge(context.Background(), 1, ref) }()
	for st.mu.TryRLock() { // until the merge waits for it
		st.mu.RUnlock()
		runtime.Gosched()
	}
	s.layers.publish(map[backend.VolumeID]Versions{1: v})
	s.layers.setLayers(st, append(st.layers, v.Head))
	all := s.layers.viewOf(st, ref, 1)
	_, err := s.layers.changeLayer(&backend.Op{Kind: backend.OpWrite, Volume: 1, Chunk: all.layer(v.Head), Len: int64(len(data)), Data: data}, all.below())
	st.mu.RUnlock()
	return errors.Join(err, <-merged)
}
