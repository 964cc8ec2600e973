package chunkstore

import (
	"sync"

	"github.com/opencurve/curve-nbd/backend"
)

// flusher serves flush operations. A volume has one run at a time, and flushes that arrive meanwhile share the
// next run:
//
//	Submit ── volume.waiting ──► flush worker: beginRun, give each dirty chunk to
//	a sync worker, wait, complete the operations of the run, repeat while some wait.
//
// The volume is in the flush workers' queue at most once (volume.flushing).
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
	for i, c := range vol.runList {
		if i == len(vol.runList)-1 {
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
	err := f.syncer.flushChunk(c, true)
	if err == nil {
		return
	}
	failed := err // a copy, so that only a failure allocates
	vol.runError.CompareAndSwap(nil, &failed)
	// Queue the chunk again: the next flush must try again, or fail too.
	c.mu.RLock()
	c.queue()
	c.mu.RUnlock()
}
