package curvebs_test

import (
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
	"github.com/opencurve/curve-nbd/testkit/curvetest"
)

func TestChangesAtAnyAlignmentMatchAModel(t *testing.T) {
	for name, geometry := range map[string]backend.Geometry{"plain": {}, "striped": {StripeUnit: 64 << 10, StripeCount: 4}} {
		t.Run(name, func(t *testing.T) {
			anywhere(t, func(r *rig) {
				h := r.host("a")
				r.must(errOf(h.CreateVolume(r.Context(), backend.VolumeSpec{Name: r.name("v"), Size: size, Geometry: geometry})))
				d, random := h.open("v"), rand.New(rand.NewPCG(1, 2))
				const span, base = 512 << 10, segment - 256<<10 // across the border of two segments
				model := make([]byte, span)
				r.must(d.do(backend.OpZero, 0, base, span))
				for i := range 300 {
					unit := []int64{1, 512, block}[random.IntN(3)]
					off := random.Int64N(span) / unit * unit
					part := model[off:min(span, off+(1+random.Int64N(1<<random.IntN(18))/unit)*unit)]
					switch random.IntN(4) {
					case 0:
						clear(part)
						r.must(d.do(backend.OpZero, backend.Flags(random.IntN(2))*backend.FlagNoHole, base+off, int64(len(part))))
					case 1:
						d.want(base+off, part)
					default:
						for j := range part {
							part[j] = byte(i + j/7)
						}
						r.must(d.Write(r.Context(), part, base+off))
					}
				}
				d.Release()
				r.host("b").open("v").want(base, model)
			})
		})
	}
}

func TestWritersOfOneBlockKeepEachOthersBytes(t *testing.T) {
	anywhere(t, func(r *rig) {
		d := r.host("a").newDisk()
		var want []byte
		var writers sync.WaitGroup
		for i := range 16 {
			sector := filled(byte(i+1), 512)
			want = append(want, sector...)
			writers.Go(func() {
				if err := d.Write(r.Context(), sector, int64(i)*512); err != nil {
					r.Error(err)
				}
			})
		}
		writers.Wait()
		d.want(0, want)

		// A write of the whole block is not undone by a part that was read before it.
		for i := range byte(20) {
			whole := d.putLater(0, i)
			r.must(d.Write(r.Context(), []byte{0xFF}, 0))
			r.must(<-whole)
			d.want(1, filled(i, block-1))
		}
	})
}

func TestZeroingAllocatesNothingAndTrimIsRefused(t *testing.T) {
	anywhere(t, func(r *rig) {
		h := r.host("a")
		if h.Traits().DirtyHoles {
			r.Skip("this release needs zeros to be written")
		}
		d := h.newDisk()
		d.put(2*segment+chunk+block, 9)
		want := []int64{2*segment + chunk, 2*segment + 2*chunk}
		r.fails(d.do(backend.OpTrim, 0, 0, size), backend.ErrNotSupported, "no trim")
		r.fails(d.do(backend.OpZero, backend.FlagFastZero, 0, size), backend.ErrNotSupported, "not fast")
		d.has(2*segment+chunk+block, 9)
		r.must(d.do(backend.OpZero, 0, 100, size-200))
		d.has(2*segment+chunk+block, 0)
		if got := d.allocated(); !slices.Equal(got, want) || !d.Info().NoTrim {
			r.Errorf("data are between %v, want %v; %+v", got, want, d.Info())
		}
		r.must(d.do(backend.OpZero, backend.FlagNoHole, 0, block))
		if used, err := h.Usage(r.Context(), r.name("v")); err != nil || used != 2*chunk {
			r.Errorf("uses %d, %v", used, err)
		}
	})
}

func TestWholeChunkPassesInOneWrite(t *testing.T) {
	anywhere(t, func(r *rig) {
		d, data := r.host("a").newDisk(), make([]byte, chunk+2*block)
		_, _ = rand.NewChaCha8([32]byte{}).Read(data)
		r.must(d.Write(r.Context(), data, chunk-block))
		d.want(chunk-block, data)
	})
}

func TestOpenVolumeGrowsWhenAnotherClientResizesIt(t *testing.T) {
	anywhere(t, func(r *rig) {
		d := r.host("a").newDisk()
		r.must(errOf(r.host("b").ResizeVolume(r.Context(), r.name("v"), size+segment)))
		r.eventually("the new size", func() bool { return d.Info().Size == size+segment })
		d.put(size+segment-block, 3)
		d.has(size+segment-block, 3)
	})
}

func TestReaderSeesWhatTheOwnerWritesAndKeepsNobodyOut(t *testing.T) {
	anywhere(t, func(r *rig) {
		a := r.host("a")
		a.create("v")
		reader := r.host("b").follow("v")
		reader.has(3*segment, 0)
		for i := range byte(2) { // the second open has another epoch
			d := a.open("v")
			d.put(3*segment, i+1)
			reader.has(3*segment, i+1)
			d.Release()
		}
		if got := reader.allocated(); !slices.Equal(got, []int64{3 * segment, 3*segment + chunk}) {
			r.Errorf("the reader finds data between %v", got)
		}
	})
}

func TestReaderFindsTheNewChunksOfASegmentThatWasFreed(t *testing.T) {
	anywhere(t, func(r *rig) {
		r.needs(curvepb.VolumeLimits) // the same releases can free a segment
		a := r.host("a")
		d := a.newDisk()
		d.put(0, 1)
		d.Release()
		reader := r.host("b").follow("v")
		reader.has(0, 1)
		r.FreeSegment(r.path("v"), 0)
		a.open("v").put(chunk, 2)
		reader.has(chunk, 2)
		reader.has(0, 0)
	})
}

func TestReaderNeverGetsTheDataOfAVolumeThatTookTheName(t *testing.T) {
	anywhere(t, func(r *rig) {
		a := r.host("a")
		a.create("v")
		reader := r.host("b").follow("v")
		r.Remove(r.path("v"))
		a.newDisk().put(0, 1)
		r.fails(reader.Read(r.Context(), make([]byte, block), 0), backend.ErrNotFound, "removed")
	})
}

func TestLazyCloneShowsItsSourceUntilItIsWritten(t *testing.T) {
	anywhere(t, func(r *rig) {
		h := r.host("a", asRoot)
		source := h.newDisk()
		r.must(source.Write(r.Context(), filled(5, 3*block), segment+2*chunk))
		source.Release()
		r.BeginClone(r.path("v"), r.path("c"))
		r.fails(errOf(h.Open(r.Context(), r.name("c"))), backend.ErrBusy, "still making the clone")
		r.FinishLazyClone(r.path("c"))

		reader := r.host("b", asRoot).follow("c")
		reader.has(segment+2*chunk, 5)
		d := h.open("c")
		d.has(0, 0)
		r.must(d.Write(r.Context(), filled(6, 512), segment+2*chunk+block))
		r.must(d.do(backend.OpZero, 0, segment+2*chunk+2*block, block))
		want := slices.Concat(filled(5, block), filled(6, 512), filled(5, block-512), filled(0, block))
		d.want(segment+2*chunk, want)
		reader.want(segment+2*chunk, want)
		if got := d.allocated(); !slices.Equal(got, []int64{segment, 2 * segment}) {
			r.Errorf("data may be between %v, want the segment of the source", got)
		}
		h.open("v").want(segment+2*chunk, filled(5, 3*block))
	})
}

func TestWritesGoOnAfterASnapshotOfCurvesTools(t *testing.T) {
	anywhere(t, func(r *rig) {
		d := r.host("a").newDisk()
		d.put(0, 1)
		r.Snapshot(r.path("v"))
		d.put(0, 2)
		time.Sleep(1500 * time.Millisecond) // the renewal brings the snapshot's number
		d.put(0, 3)
		d.has(0, 3)
	})
}

// Another writer has brought the number of a snapshot to the chunk before the renewal has brought it here.
func TestWriteWithAnOldSnapshotNumberIsRepeated(t *testing.T) {
	simulated(t, curvetest.Options{}, func(r *rig) {
		d := r.host("a", unfenced).newDisk()
		d.put(0, 1)
		r.Snapshot(r.path("v"))
		r.host("a", unfenced).open("v").put(0, 2)
		d.put(0, 3)
		d.has(0, 3)
	})
}

// An unfenced client with the same owner name acts as Curve's own: it writes without asking, and is not seen.
func TestOwnerSeesWhatCurvesClientWritesIntoAHole(t *testing.T) {
	anywhere(t, func(r *rig) {
		d := r.host("a").newDisk()
		foreign := r.host("a", unfenced).open("v")
		for i := range int64(4) {
			d.has(i*segment, 0)
			foreign.put(i*segment, 7)
		}
		d.has(0, 7)
		r.must(d.Write(r.Context(), filled(1, 512), segment))
		foreign.want(segment, append(filled(1, 512), filled(7, block-512)...))
		r.must(d.do(backend.OpZero, 0, 2*segment, block))
		foreign.has(2*segment, 0)
		if got := d.allocated(); len(got) != 8 {
			r.Errorf("data are between %v, want four chunks", got)
		}
	})
}
