package copyset

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/disk"
)

// repairPrefix begins the name of a mark, an empty file: mend-CHUNK-VOLUME-SIZE, in hex.
const repairPrefix = "mend-"

func (j *repairJob) markName() string {
	return fmt.Sprintf("%s%016x-%016x-%x", repairPrefix, uint64(j.ref.ID), uint64(j.vol), j.ref.Size)
}

func parseRepairMark(name string) (*repairJob, bool) {
	fields := strings.Split(strings.TrimPrefix(name, repairPrefix), "-")
	if !strings.HasPrefix(name, repairPrefix) || len(fields) != 3 {
		return nil, false
	}
	var n [3]uint64
	for i, field := range fields {
		var err error
		if n[i], err = strconv.ParseUint(field, 16, 64); err != nil {
			return nil, false
		}
	}
	job := &repairJob{ref: backend.ChunkRef{ID: backend.ChunkID(n[0]), Size: int64(n[2])}, vol: backend.VolumeID(n[1]), whole: true}
	return job, backend.ValidChunkSize(job.ref.Size) && job.markName() == name
}

// setRepairMark makes or removes the mark of a chunk, durably.
func (r *repairer) setRepairMark(job *repairJob, set bool) error {
	path := r.opts.Dir + "/" + job.markName()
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

// loadRepairMarks queues the repairs that a crash has interrupted.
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
		r.gate.setFloor(job.ref.ID, noFloor)
		r.add(job, func(error) {})
	}
	return nil
}
