package places

import (
	"bytes"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/opencurve/curve-nbd/backend"
)

func startedSpace() *space {
	s := &space{shared: map[Place]int{}}
	s.start(nil)
	s.counted()
	return s
}

func TestPlaceIsTakenOnlyWhenNobodyHoldsIt(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s, holders := startedSpace(), map[Place]int{}
		var held []Run
		add := func(run Run) {
			held = append(held, run)
			for p := range run.all {
				holders[p]++
			}
		}
		taken := func(run Run) {
			for p := range run.all {
				if !run.valid() || holders[p] > 0 {
					t.Fatalf("%v is taken while place %d has %d holders", run, p, holders[p])
				}
			}
		}
		for _, step := range rapid.SliceOf(rapid.IntRange(0, 4*maxRun-1)).Draw(t, "steps") {
			switch n := step / 4; {
			case step%4 == 0 || len(held) == 0:
				run, _ := s.take(n + 1)
				taken(run)
				add(run)
			case step%4 == 1:
				s.hold(held[n%len(held)].all)
				add(held[n%len(held)])
			case step%4 == 2:
				run := held[n%len(held)]
				held = slices.Delete(held, n%len(held), n%len(held)+1)
				s.release(run.all, true)
				for p := range run.all {
					holders[p]--
					if holders[p] > 0 && s.soleHolder(p) != (holders[p] == 1) {
						t.Fatalf("place %d has %d holders, and soleHolder says %v", p, holders[p], s.soleHolder(p))
					}
				}
			default:
				for _, run := range s.takeExcess(n) {
					taken(run)
					s.release(run.all, false)
				}
				if s.spareCount() > n {
					t.Fatalf("%d spares are left, want at most %d", s.spareCount(), n)
				}
			}
		}
	})
}

func TestPlacesAreTakenOnlyWhenAllHoldersAreKnown(t *testing.T) {
	s := &space{shared: map[Place]int{}}
	if _, ok := s.take(1); ok {
		t.Error("a place is taken before the log holds its own")
	}
	s.start([]int{1, 2})
	if run, ok := s.take(1); ok || s.takeExcess(0) != nil {
		t.Errorf("%v is taken, or spares are freed, before the maps are read", run)
	}
	s.hold(Run{maxRun, maxRun}.all)
	s.counted()
	if run, _ := s.take(16); run.First.file() != 2 {
		t.Errorf("%v is taken, although file 2 is free", run)
	}
}

func FuzzDecodeMap(f *testing.F) {
	m := make(Map, backend.DefaultChunkSize/Size)
	m[0], m[200] = maxRun, 5*maxRun+7
	f.Add(m.Encode(9), uint64(9), int64(backend.DefaultChunkSize))
	f.Add(m.Encode(9), uint64(8), int64(backend.DefaultChunkSize))
	f.Add(make([]byte, sectorBytes), uint64(1), int64(Size))
	f.Fuzz(func(t *testing.T, b []byte, id uint64, size int64) {
		got, err := DecodeMap(b, backend.ChunkID(id), size)
		if err == nil && !bytes.Equal(got.Encode(backend.ChunkID(id)), b) {
			t.Errorf("%v is encoded otherwise", got)
		}
		if bytes.Equal(b, m.Encode(9)) && size == backend.DefaultChunkSize && slices.Equal(got, m) != (id == 9) {
			t.Errorf("the map of chunk 9, read as that of chunk %d: %v, %v", id, got, err)
		}
	})
}

func FuzzDecodePayload(f *testing.F) {
	valid := Payload{Run: Run{maxRun + 5, 3}, Parts: []Part{{88, 1}, {Size + 200, 2}}, Sums: make([]uint32, 3*blocksPerPlace)}
	f.Add(valid.Encode(), uint16(200))
	f.Add(valid.Encode(), uint16(199))
	f.Fuzz(func(t *testing.T, b []byte, rest uint16) {
		l, err := DecodePayload(b, int(rest))
		if err != nil {
			return
		}
		if !bytes.Equal(l.Encode(), b) {
			t.Errorf("%+v is encoded otherwise", l)
		}
		if n := len(slices.Concat(l.Rest(make([]byte, int64(rest)+l.Bytes()))...)); n != int(rest) {
			t.Errorf("%d bytes are beside the payload, want %d", n, rest)
		}
	})
}
