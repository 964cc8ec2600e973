package copyset

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// A mark is an empty file that makes a restart resume the repair of a chunk. Its name is a prefix, and then
// CHUNK-VOLUME-SIZE in hex.
const (
	// repairPrefix says that the file of the chunk is being recreated, and is incomplete.
	repairPrefix = "mend-"
	// lostPrefix says that the file may have chunkstore.LostBlock instead of some blocks, or may lack some.
	lostPrefix = "lost-"
)

func (j *repairJob) markName(prefix string) string {
	return fmt.Sprintf("%s%016x-%016x-%x", prefix, uint64(j.ref.ID), uint64(j.vol), j.ref.Size)
}

func parseRepairMark(name string) (*repairJob, bool) {
	fields := strings.Split(name, "-")
	prefix := fields[0] + "-"
	if len(fields) != 4 || prefix != repairPrefix && prefix != lostPrefix {
		return nil, false
	}
	var n [3]uint64
	for i, field := range fields[1:] {
		var err error
		if n[i], err = strconv.ParseUint(field, 16, 64); err != nil {
			return nil, false
		}
	}
	job := &repairJob{ref: backend.ChunkRef{ID: backend.ChunkID(n[0]), Size: int64(n[2])}, vol: backend.VolumeID(n[1]), whole: prefix == repairPrefix}
	return job, backend.ValidChunkSize(job.ref.Size) && job.markName(prefix) == name
}

// setRepairMark makes or removes the mark of an incomplete file.
func (r *repairer) setRepairMark(job *repairJob, set bool) error {
	return r.setMark(job.markName(repairPrefix), set)
}

// expectLosses marks a chunk before chunkstore.LostBlock is written to it. Caller holds applyMu.
func (r *repairer) expectLosses(job *repairJob) error {
	if r.withLosses[job.ref.ID] {
		return nil
	}
	err := r.setMark(job.markName(lostPrefix), true)
	r.withLosses[job.ref.ID] = err == nil
	return err
}

// healed notes that a chunk has no damaged block. Its mark is removed only once the new blocks are durable. Caller
// holds applyMu.
func (r *repairer) healed(job *repairJob) error {
	r.lost.forget(job.ref.ID)
	if !r.withLosses[job.ref.ID] {
		return nil
	}
	if err := r.flush([]backend.VolumeID{job.vol}); err != nil {
		return err
	}
	delete(r.withLosses, job.ref.ID)
	return r.setMark(job.markName(lostPrefix), false)
}

// setMark makes or removes a mark, durably.
func (r *repairer) setMark(name string, set bool) error {
	path := r.opts.Dir + "/" + name
	if set {
		f, err := r.opts.FS.Create(path)
		if err == nil {
			err = f.Close()
		} else if old, openErr := r.opts.FS.Open(path); openErr == nil {
			err = old.Close() // of an earlier try
		}
		if err != nil {
			return disk.Error("mark a chunk for repair", err)
		}
	} else if err := r.opts.FS.Remove(path); err != nil && !disk.NotExist(err) {
		return disk.Error("remove the mark of a repaired chunk", err)
	}
	if err := r.opts.FS.SyncDir(r.opts.Dir); err != nil {
		return disk.Error("sync "+r.opts.Dir, err)
	}
	return nil
}

// loadRepairMarks queues the repairs that were not complete at the last stop.
func (r *repairer) loadRepairMarks() error {
	names, err := r.opts.FS.ReadDir(r.opts.Dir)
	if err != nil {
		return disk.Error("list "+r.opts.Dir, err)
	}
	for _, name := range names {
		job, ok := parseRepairMark(name)
		if !ok {
			continue
		}
		job.ref.Copyset = r.opts.ID
		if job.whole {
			r.gate.setFloor(job.ref.ID, noFloor)
		} else {
			r.withLosses[job.ref.ID] = true
		}
		r.add(job, func(error) {})
	}
	return nil
}
