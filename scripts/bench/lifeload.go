package main

import (
	"fmt"
	"path/filepath"
	"slices"
	"syscall"
	"time"
)

// tally sums up the parts of a run.
type tally struct {
	took, cpu              time.Duration
	requests, bytes        float64
	diskBytes, diskFlushes float64
	// p99Millis is that of the worst part.
	p99Millis float64
}

func (t *tally) result() result {
	r := result{
		IOPS: t.requests / t.took.Seconds(), MiBps: t.bytes / (1 << 20) / t.took.Seconds(), P99Millis: t.p99Millis,
		CPUMicros: float64(t.cpu.Microseconds()) / t.requests, DiskFlushes: t.diskFlushes / t.requests,
	}
	if t.bytes > 0 {
		r.DiskBytes = t.diskBytes / t.bytes
	}
	return r
}

// count runs work, and then has the kernel write all dirty pages back. It adds to t what both have cost the servers and the
// disk, and the time of the writeback. The work adds its own time, which leaves out the start of its client.
func (s *subject) count(t *tally, work func()) {
	moved := func() float64 { return diskBytes(s.dir, sectorsRead) + diskBytes(s.dir, sectorsWritten) }
	bytes, flushes := moved(), diskStat(s.dir, flushesDone)
	used, err := s.cpuDuring(func() error {
		work()
		began := time.Now()
		syscall.Sync()
		t.took += time.Since(began)
		return nil
	})
	s.ok(err)
	t.cpu, t.diskBytes, t.diskFlushes = t.cpu+used, t.diskBytes+moved()-bytes, t.diskFlushes+diskStat(s.dir, flushesDone)-flushes
}

// pass empties the caches, and has fio go over a volume once, or until the time is up.
func (s *subject) pass(t *tally, volume, job string, length time.Duration) {
	s.emptyCaches()
	s.cachedPass(t, volume, job, length)
}

// cachedPass is pass with the caches as they are.
func (s *subject) cachedPass(t *tally, volume, job string, length time.Duration) {
	s.count(t, func() {
		j := s.wholeJob(volume, fmt.Sprintf("%s --randrepeat=0 --end_fsync=1 --runtime=%dms", job, length.Milliseconds()+1))
		t.took += time.Duration(max(j.Millis, j.Read.Runtime, j.Write.Runtime)) * time.Millisecond
		for _, side := range []fioSide{j.Read, j.Write} {
			t.requests, t.bytes = t.requests+side.Requests, t.bytes+side.Bytes
			if side.Requests > 1 { // A single write only makes its client a writer.
				t.p99Millis = max(t.p99Millis, side.Latency.Percentile["99.000000"]/1e6)
			}
		}
	})
}

// onePass is a run that touches no block twice.
func onePass(job string) func(*subject, string, time.Duration) result {
	return func(s *subject, volume string, length time.Duration) result {
		var t tally
		s.pass(&t, volume, job, length)
		return t.result()
	}
}

// passes is a run of the full length. It stays cold, because the caches are emptied whenever it has gone over the volume.
func passes(job string) func(*subject, string, time.Duration) result {
	return func(s *subject, volume string, length time.Duration) result {
		var t tally
		for t.took < length && s.ok(nil) {
			s.pass(&t, volume, job, length-t.took)
		}
		return t.result()
	}
}

func (s *subject) emptyCaches() {
	s.system.forget()
	s.ok(filepath.WalkDir(s.dir, dropCache))
}

// settle waits, for 40 s at most, until the work that any earlier run has left in the background has ended.
func (s *subject) settle() {
	const idleRequests = 25 // Heartbeats and logs cause fewer in half a second.
	requests := func() float64 { return diskStat(s.dir, readsDone) + diskStat(s.dir, writesDone) }
	for range 80 {
		syscall.Sync()
		before := requests()
		s.sleep(time.Second / 2)
		if requests()-before < idleRequests {
			return
		}
	}
}

// rebuild replaces one of the three disks by an empty one, while a client reads and writes at a rate that either cluster
// can keep up. The result has the MiB of the volume for each second until it has three replicas again, and the client's p99 meanwhile.
func (s *subject) rebuild(volume string, _ time.Duration) result {
	disks := s.system.(replicated)
	disks.loseDisk()
	s.settle()
	s.emptyCaches()
	var began, ended time.Time
	t := tally{requests: float64(s.sizeMiB), bytes: float64(s.sizeMiB << 20)}
	h := s.under(volume, "--rw=randrw --rwmixread=70 --bs=4k --iodepth=4 --rate_iops=140,60 --randrepeat=0", func() {
		disks.addDisk()
		s.count(&t, func() {
			began = time.Now()
			s.until("the rebuild", disks.rebuilt)
			ended = time.Now()
		})
	})
	var millis []float64
	for _, r := range h {
		if r.at >= began.UnixMilli() && r.at < ended.UnixMilli() {
			millis = append(millis, float64(r.took)/1e6)
		}
	}
	t.took, t.p99Millis = t.took+ended.Sub(began), percentile99(millis)
	return t.result()
}

func percentile99(values []float64) float64 {
	slices.Sort(values)
	if len(values) == 0 {
		return 0
	}
	return values[len(values)*99/100]
}
