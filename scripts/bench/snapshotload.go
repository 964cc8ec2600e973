package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	randomWrites = "--rw=randwrite --bs=4k --iodepth=32 --norandommap --randrepeat=0"
	randomReads  = "--rw=randread --bs=4k --iodepth=32 --norandommap --randrepeat=0"
	fillWrites   = "--rw=write --bs=1M --iodepth=16 --end_fsync=1"
)

// fioSide is what fio says of reads, or of writes.
type fioSide struct {
	IOPS     float64
	Runtime  int64
	Requests float64                                 `json:"total_ios"`
	Bytes    float64                                 `json:"io_bytes"`
	Latency  struct{ Percentile map[string]float64 } `json:"clat_ns"`
}

func (s fioSide) medianMillis() float64 { return s.Latency.Percentile["50.000000"] / 1e6 }

func (t *trial) fioArgs(volume, job string) []string {
	engine := []string{"--ioengine=nbd", "--uri=nbd+unix:///" + volume + "?socket=" + t.socket}
	if t.startCeph != nil {
		engine = []string{"--ioengine=rbd", "--pool=rbd", "--rbdname=" + volume}
	}
	return slices.Concat([]string{"--name=bench", "--thread", "--output-format=json"}, engine, strings.Fields(job))
}

// fioJob is what fio says of a job.
type fioJob struct {
	Read, Write fioSide
	Millis      int64 `json:"job_runtime"`
}

// wholeJob runs fio on a volume.
func (t *trial) wholeJob(volume, job string) fioJob {
	out, _ := t.output("fio", t.fioArgs(volume, job)...)
	var report struct{ Jobs [1]fioJob }
	t.ok(json.Unmarshal(out[max(0, bytes.IndexByte(out, '{')):], &report))
	return report.Jobs[0]
}

// job runs fio on a volume, and returns its reads if there were any, and otherwise its writes.
func (t *trial) job(volume, format string, args ...any) fioSide {
	j := t.wholeJob(volume, fmt.Sprintf(format, args...))
	if j.Read.IOPS > 0 {
		return j.Read
	}
	return j.Write
}

// rate returns the IOPS of one run.
func (t *trial) rate(volume, job string) float64 {
	return t.job(volume, "%s --time_based --runtime=%dms", job, t.runtime.Milliseconds()).IOPS
}

// history has for each request of a run when it has ended, in Unix milliseconds, and its nanoseconds.
type history []struct{ at, took int64 }

// under runs fio for as long as work takes.
func (t *trial) under(volume, job string, work func()) (h history) {
	log := filepath.Join(t.dir, "load")
	args := append(t.fioArgs(volume, job+" --time_based --runtime=1h --log_unix_epoch=1 --log_entries=1000000 --disable_slat=1 --disable_clat=1"), "--write_lat_log="+log)
	fio := exec.CommandContext(t.ctx, "fio", args...)
	fio.Env = append(os.Environ(), t.env...)
	if !t.ok(fio.Start()) {
		return nil
	}
	t.sleep(2 * time.Second) // until it has its speed
	work()
	ended := time.Now()
	t.ok(fio.Process.Signal(os.Interrupt))
	_ = fio.Wait() // it reports the signal
	text, err := os.ReadFile(log + "_lat.1.log")
	t.ok(err)
	for line := range strings.Lines(string(text)) {
		first, rest, _ := strings.Cut(line, ", ")
		second, _, _ := strings.Cut(rest, ", ")
		at, err1 := strconv.ParseInt(first, 10, 64)
		took, err2 := strconv.ParseInt(second, 10, 64)
		t.ok(cmp.Or(err1, err2))
		h = append(h, history{{at, took}}...)
	}
	if len(h) == 0 || h[len(h)-1].at < ended.Add(-time.Second).UnixMilli() {
		t.fail(fmt.Errorf("%v has ended early", fio))
	}
	return h
}

// between returns the IOPS of a period, and the milliseconds of its longest request.
func (h history) between(from, to time.Time) (iops, longest float64) {
	first, end := from.UnixMilli(), to.UnixMilli()
	for _, r := range h {
		if r.at >= first && r.at < end {
			iops, longest = iops+1, max(longest, float64(r.took)/1e6)
		}
	}
	return iops / to.Sub(from).Seconds(), longest
}

// spread prints the median of values, and their range.
func spread(format string, values []float64) string {
	slices.Sort(values)
	if len(values) == 0 {
		return "none"
	}
	return fmt.Sprintf(format+" ("+format+" to "+format+")", values[len(values)/2], values[0], values[len(values)-1])
}
