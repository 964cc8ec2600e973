package curvebs_test

import (
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/curvetest"
)

func TestBlockChangesOnlyWhenItIsWritten(t *testing.T) {
	anywhere(t, func(r *rig) {
		h := r.host("a")
		d := h.newDisk()
		var writes []<-chan error
		for i := range int64(8) {
			writes = append(writes, d.putLater(i*block, 1))
		}
		for _, write := range writes {
			r.must(<-write)
		}
		d.want(0, append(filled(1, 8*block), filled(0, chunk-8*block)...))
		d.Release()
		d = r.host("b").open("v")
		d.put(chunk-block, 2)
		d.has(0, 1)
	})
}

func TestChunkIsFilledOnceAndOnlyWhereThatIsNeeded(t *testing.T) {
	for release, want := range map[string]int64{"1.2.6": 2*chunk + 2*block, "2.8": chunk + 2*block} {
		simulated(t, curvetest.Options{Release: release}, func(r *rig) {
			_, d := ledByFirst(r)
			d.put(block, 1)
			r.must(d.Write(r.Context(), filled(1, chunk), chunk))
			if written, _ := r.fake.Traffic(); written != want {
				r.Errorf("%s: %d bytes were written, want %d", release, written, want)
			}
		})
	}
}

func TestReadDuringAFillSeesNoOldData(t *testing.T) {
	simulated(t, v126, func(r *rig) {
		_, d := ledByFirst(r)
		stop, deliver := r.fake.DelayWrites(0)
		write := d.putLater(4*chunk, 1)
		time.Sleep(100 * time.Millisecond)
		d.has(0, 1) // from now on, reads of the copyset stay out of its log
		r.fake.HoldLogs(true)
		stop()
		deliver()
		r.fake.CreateHeldChunks()
		time.AfterFunc(time.Second, func() { r.fake.HoldLogs(false) })
		d.has(4*chunk+block, 0)
		r.must(<-write)
	})
}

func TestLateFillNeverUndoesAWrite(t *testing.T) {
	simulated(t, v126, func(r *rig) {
		_, d := ledByFirst(r)
		stop, deliver := r.fake.DelayWrites(0)
		first := d.putLater(chunk, 1)
		time.Sleep(100 * time.Millisecond)
		stop()
		r.fake.Lead(1)
		r.must(<-first)
		d.put(chunk+block, 2)
		r.fake.Lead(0)
		deliver()
		d.has(chunk, 1)
		d.has(chunk+block, 2)
	})
}

// The write that creates the chunk is in the log, where only a call through the log finds it.
func TestChunkThatIsBeingCreatedIsNotFilled(t *testing.T) {
	simulated(t, v126, func(r *rig) {
		d := r.host("a").newDisk()
		d.put(0, 1)
		r.fake.HoldLogs(true)
		go r.OpenWithoutEpoch(r.path("v")).Put(chunk, 2)
		time.Sleep(100 * time.Millisecond)
		time.AfterFunc(time.Second, func() { r.fake.HoldLogs(false) })
		d.put(chunk+block, 3)
		d.has(chunk, 2)
	})
}
