package main

import (
	"fmt"
	"strings"
	"syscall"
	"time"
)

const (
	cutEvery = 5 * time.Second
	// reapTimeout is how long the space of a removed snapshot is waited for, with load and then without.
	reapTimeout = time.Minute
)

// cuts makes a snapshot for each round under random writes, after as long a time without.
func (t *trial) cuts() {
	t.job("bench", fillWrites)
	var start, middle, end time.Time
	var cuts []time.Time
	var seconds, after []float64
	h := t.under("bench", randomWrites, func() {
		start = time.Now()
		t.sleep(time.Duration(t.rounds) * cutEvery)
		middle = time.Now()
		for i := range t.rounds {
			cuts = append(cuts, time.Now())
			seconds = append(seconds, t.snapshot("bench", i))
			t.sleep(max(time.Second, time.Until(cuts[i].Add(cutEvery))))
		}
		end = time.Now()
	})
	plain, longestPlain := h.between(start, middle)
	with, longestWith := h.between(middle, end)
	for i, at := range cuts {
		// The cut is somewhere in the command: the worse of the seconds after its start and its end counts.
		ended := at.Add(time.Duration(seconds[i] * float64(time.Second)))
		first, _ := h.between(at, at.Add(time.Second))
		second, _ := h.between(ended, ended.Add(time.Second))
		after = append(after, 100*min(first, second)/plain)
	}
	t.report("longest 4k write with a snapshot every 5 s, and without", "2x", "%.0f and %.0f ms", longestWith, longestPlain)
	t.report("IOPS with them, and without", "", "%.0f and %.0f", with, plain)
	t.report("IOPS in the second after one, of those without", "50 %, cluster 80 %", "%s %%", spread("%.0f", after))
	t.report("`snapshot create` under that load", "0.2 s", "%s s", spread("%.2f", seconds))
	if t.startCeph == nil {
		t.cutsBySize()
	}
}

// cutsBySize has a load that flushes, as file systems and databases do, and so leaves little to a snapshot.
func (t *trial) cutsBySize() {
	syscall.Sync()
	for _, size := range []string{"1G", "1T"} {
		var seconds []float64
		t.volume("create v%s --size %[1]s", size)
		t.under("v"+size, randomWrites+" --fsync=32 --size=1G", func() {
			for i := range t.rounds {
				seconds = append(seconds, t.snapshot("v"+size, i))
				t.sleep(time.Second / 2)
			}
		})
		t.report("the same with a flush after 32 writes, thin "+size, "0.2 s", "%s s", spread("%.2f", seconds))
	}
}

// firstWrites writes one block to each chunk: to new ones, and again after a snapshot.
func (t *trial) firstWrites() {
	const chunks, eachChunk = 256, "--rw=write:16380k --bs=4k --number_ios=%d --end_fsync=1"
	t.volume("create wide --size %dM", chunks*16)
	plain := t.job("wide", eachChunk, chunks)
	t.snapshot("wide", 0)
	before := t.used("wide")
	layered := t.job("wide", eachChunk, chunks)
	t.report("space for a chunk's first 4k write after a snapshot", "32 KiB", "%.0f KiB", (t.used("wide")-before)/chunks/1024)
	t.report("its time, and that for a new chunk", "equal", "%.2f and %.2f ms", layered.medianMillis(), plain.medianMillis())
}

// readsBelow reads two volumes in turn. One has had a 256th rewritten after each of 64 snapshots.
func (t *trial) readsBelow() {
	for _, name := range []string{"flat", "deep"} {
		t.volume("create %s --size %dM", name, t.sizeMiB/4)
		t.job(name, fillWrites)
	}
	for i := range 64 {
		t.snapshot("deep", i)
		t.job("deep", "%s --io_size=%dk --end_fsync=1", randomWrites, t.sizeMiB)
	}
	syscall.Sync()
	var shares []float64
	for range t.rounds {
		shares = append(shares, 100*t.rate("deep", randomReads)/t.rate("flat", randomReads))
	}
	t.report("4k reads through 64 layers", "90 %", "%s %%", spread("%.0f", shares))
}

// clones uses an image of 100 GiB with a MiB of data in each GiB.
func (t *trial) clones() {
	t.volume("create image --size 100G")
	t.job("image", "--rw=write:1023M --bs=1M --number_ios=100 --iodepth=4")
	t.snapshot("image", 0)
	began := time.Now()
	t.volume("clone image@s0 first")
	t.job("first", "--rw=read --bs=4k --size=4k")
	t.report("clone of 100 GiB until fio has read it; its space", "1 s; 1 MiB", "%.2f s; %.0f bytes", time.Since(began).Seconds(), t.used("first"))
	began = time.Now()
	var jobs strings.Builder
	for i := range 100 {
		t.volume("clone image@s0 c%d", i)
		fmt.Fprintf(&jobs, " --name=c%d --ioengine=nbd --uri=nbd+unix:///c%[1]d?socket=%s --thread --rw=rw --rwmixread=90 --bs=16k --size=1M", i, t.socket)
	}
	t.output("fio", strings.Fields(jobs.String())...)
	t.report("100 clones made, then read and written at once", "", "%.1f s", time.Since(began).Seconds())
}

func (t *trial) rollback() {
	const checked = " --bs=1M --iodepth=16 --verify=crc32c --verify_state_save=0"
	t.job("bench", "--rw=write --do_verify=0"+checked)
	t.snapshot("bench", 0)
	t.job("bench", fillWrites)
	seconds := t.volume("snapshot rollback bench@s0")
	t.job("bench", "--rw=read"+checked)
	t.report(fmt.Sprintf("rollback with %d MiB changed", t.sizeMiB), "5 s for 1 GiB", "%.2f s", seconds)
}

// removal removes the snapshot of a volume of ten times -size, a tenth of which was rewritten.
func (t *trial) removal() {
	t.volume("create large --size %dM", 10*t.sizeMiB)
	t.job("large", fillWrites)
	used, before := t.used("large"), t.steadyWrites("large")
	t.snapshot("large", 0)
	t.job("large", "--rw=randwrite --bs=64k --iodepth=32 --io_size=%dM --end_fsync=1", t.sizeMiB)
	await := func() (left float64) {
		for began := time.Now(); ; t.sleep(time.Second) {
			left = t.used("large") - used
			if left <= used/1000 {
				return 0
			} else if time.Since(began) > reapTimeout {
				return left
			}
		}
	}
	var left float64
	var ended time.Time
	began := time.Now()
	t.report(fmt.Sprintf("`snapshot rm`, %d MiB with 10 %% rewritten", 10*t.sizeMiB), "1 s", "%.2f s", t.volume("snapshot rm large@s0"))
	h := t.under("large", randomWrites, func() { left, ended = await(), time.Now() })
	if !t.ok(nil) {
		return
	}
	during, longest := h.between(time.UnixMilli(h[0].at), ended)
	t.report("its space under 4k writes", "back in 60 s for 10 GiB", "%.0f MiB left after %.0f s", left/(1<<20), ended.Sub(began).Seconds())
	t.report("IOPS of these writes", "80 %", "%.0f %% of %.0f, longest %.0f ms", 100*during/before, before, longest)
	if idle := time.Now(); left > 0 {
		t.report("the rest without load", "", "%.0f MiB left after %.0f s", await()/(1<<20), time.Since(idle).Seconds())
	}
	t.report("space and IOPS then, of those before the snapshot", "100 %", "%.1f and %.0f %%", 100*t.used("large")/used, 100*t.steadyWrites("large")/before)
}

// steadyWrites returns the IOPS of a run of as many times -time as there are rounds.
func (t *trial) steadyWrites(volume string) float64 {
	syscall.Sync()
	var began, ended time.Time
	h := t.under(volume, randomWrites, func() {
		began = time.Now()
		t.sleep(time.Duration(t.rounds) * t.runtime)
		ended = time.Now()
	})
	iops, _ := h.between(began, ended)
	return iops
}
