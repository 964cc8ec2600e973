package chunkstore

import (
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// flusher serves flush operations. A run logs or syncs all chunks of a volume that are dirty when it begins. A volume has
// one run at a time, and flushes that arrive meanwhile share the next run:
//
//	Submit ── volume.waiting ──► flush worker: beginRun, flush the dirty chunks together or give each to
//	a sync worker, wait, complete the operations of the run, repeat while some wait.
//
// The volume is in the flush workers' queue at most once (volume.flushing).
//
// One syncfs would be simpler than a sync of each file, but it would also wait for the changes of all other volumes.
type flusher struct {
	*common
	volumes *volumes
	syncer  *syncer
	behind  *writeBehind

	flushers chan *volume
	syncers  chan syncJob
	// flushSlots bounds the flushes that wait or run.
	flushSlots          chan struct{}
	flushDone, syncDone sync.WaitGroup
}

func (f *flusher) start() {
	f.flushers = make(chan *volume, f.opts.FlushWorkers)
	f.syncers = make(chan syncJob, f.opts.SyncWorkers)
	f.flushSlots = make(chan struct{}, f.opts.QueueDepth)
	for range f.opts.FlushWorkers {
		f.flushDone.Go(f.flushWorker)
	}
	for range f.opts.SyncWorkers {
		f.syncDone.Go(f.syncWorker)
	}
}

// stop completes the waiting flushes, and ends the workers.
func (f *flusher) stop() {
	close(f.flushers)
	f.flushDone.Wait()
	close(f.syncers) // flush workers were the last to send to it
	f.syncDone.Wait()
}

// syncJob asks a sync worker to flush one chunk of a run.
type syncJob struct {
	vol *volume
	c   *chunk
}

func (f *flusher) enqueue(op *backend.Op) {
	f.counters.flushOps.Add(1)
	f.flushSlots <- struct{}{}
	vol := f.volumes.get(op.Volume)
	vol.mu.Lock()
	vol.waiting = append(vol.waiting, op)
	start := !vol.flushing
	vol.flushing = true
	vol.mu.Unlock()
	if start {
		f.flushers <- vol
	}
}

func (f *flusher) flushWorker() {
	for vol := range f.flushers {
		for vol.beginRun() {
			f.runFlush(vol)
		}
	}
}

// runFlush flushes the chunks of the run and completes its operations.
func (f *flusher) runFlush(vol *volume) {
	f.counters.flushRuns.Add(1)
	unlogged := f.syncer.intents.flush(vol.runList, true)
	singly := unlogged
	if len(singly) > 1 && !f.opts.WriteBehind {
		startWriteback(unlogged)
		singly = nil
		for some := range slices.Chunk(unlogged, disk.MaxSyncs) {
			singly = f.flushTogether(vol, some, singly)
		}
	}
	for i, c := range singly {
		if i == len(singly)-1 {
			f.flushForRun(vol, c) // do the last one here: a lone chunk needs no other goroutine
			break
		}
		vol.run.Add(1)
		f.syncers <- syncJob{vol: vol, c: c}
	}
	vol.run.Wait()
	var err error
	if p := vol.runError.Load(); p != nil {
		err = *p
	}
	clear(vol.runList)
	for i, op := range vol.runOps {
		vol.runOps[i] = nil
		<-f.flushSlots
		opErr := vol.admit(op.Epoch)
		if opErr == nil {
			opErr = err
		}
		f.finish(op, opErr)
	}
}

// startWriteback starts the writeback of all chunks at once. The fsyncs that follow then find their data written at
// about the same time, and the kernel serves those that wait together with one flush of the disk's cache.
func startWriteback(chunks []*chunk) {
	for _, c := range chunks {
		if !c.sync.TryLock() {
			continue // It is being synced, or closed.
		}
		if c.file != nil {
			c.file.StartSync(c.lay.dataOff, c.lay.size)
		}
		c.sync.Unlock()
	}
}

func (f *flusher) syncWorker() {
	for job := range f.syncers {
		f.flushForRun(job.vol, job.c)
		job.vol.run.Done()
	}
}

func (f *flusher) flushForRun(vol *volume, c *chunk) {
	if f.opts.WriteBehind {
		f.behind.writeOut(c)
	}
	c.sync.Lock()
	defer c.sync.Unlock()
	vol.noteFlush(c, f.syncer.flushChunk(c, true))
}

// flushTogether flushes several chunks at once, so that they share the flushes of the disk's cache. It holds the sync
// locks of all of them, so it must not wait for another lock, nor open a directory, which may require evicting other
// files. It skips the chunks that would need either, and returns them appended to left.
func (f *flusher) flushTogether(vol *volume, chunks, left []*chunk) []*chunk {
	all := make([]chunkFlush, 0, len(chunks))
	for _, c := range chunks {
		switch {
		case !c.sync.TryLock():
			left = append(left, c)
		case c.entryDirty:
			c.sync.Unlock()
			left = append(left, c)
		default:
			all = append(all, f.syncer.beginFlush(c, true))
		}
	}
	f.syncer.flushFiles(all)
	f.syncer.endFlushes(all)
	for _, one := range all {
		vol.noteFlush(one.c, one.err)
		one.c.sync.Unlock()
	}
	return left
}

// noteFlush records the outcome for one chunk of the run. Caller holds its sync.
func (v *volume) noteFlush(c *chunk, err error) {
	if err == nil {
		return
	}
	failed := err // a copy, so that only a failure allocates
	v.runError.CompareAndSwap(nil, &failed)
	// Queue the chunk again: the next flush must try again, or fail too.
	c.mu.rLock()
	c.queue()
	c.mu.RUnlock()
}
