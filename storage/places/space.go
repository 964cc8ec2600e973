package places

import (
	"cmp"
	"iter"
	"math/bits"
	"slices"
	"sync"
)

const (
	// Size is the size of a place in bytes.
	Size = 64 << 10
	// maxRun is the number of places in a file.
	maxRun    = 1024
	fileBytes = maxRun * Size
	// maxFiles makes every place fit 32 bits: 256 TiB.
	maxFiles = 1 << 32 / maxRun
)

// Place identifies a place. Its value is the number of its file times maxRun, plus its index in the file. Files are
// numbered from 1, so 0 means no place.
type Place uint32

func (p Place) file() int     { return int(p / maxRun) }
func (p Place) index() int    { return int(p % maxRun) }
func (p Place) offset() int64 { return int64(p.index()) * Size }

// Run is consecutive places of one file.
type Run struct {
	First Place
	Count int
}

// Bytes returns the size of the places.
func (r Run) Bytes() int64 { return int64(r.Count) * Size }

func (r Run) valid() bool {
	return r.First.file() > 0 && r.Count > 0 && r.Count <= maxRun-r.First.index()
}

func (r Run) all(yield func(Place) bool) {
	for i := 0; i < r.Count && yield(r.First+Place(i)); i++ {
	}
}

// bitmap has a bit for each place of a file.
type bitmap [maxRun / 64]uint64

func (b *bitmap) has(i int) bool { return b[i/64]&(1<<(i%64)) != 0 }

// set sets or clears bit i, and returns the change in the number of set bits: -1, 0 or 1.
func (b *bitmap) set(i int, to bool) int {
	if b.has(i) == to {
		return 0
	}
	b[i/64] ^= 1 << (i % 64)
	if to {
		return 1
	}
	return -1
}

func (b bitmap) inverted() bitmap {
	for i := range b {
		b[i] = ^b[i]
	}
	return b
}

// next returns the first index from i on whose bit is as wanted, or maxRun.
func (b *bitmap) next(i int, want bool) int {
	for ; i < maxRun; i = (i/64 + 1) * 64 {
		word := b[i/64]
		if !want {
			word = ^word
		}
		word >>= i % 64
		if word != 0 {
			return i + bits.TrailingZeros64(word)
		}
	}
	return maxRun
}

// runs yields the runs of set bits, as places of a file.
func (b bitmap) runs(file int) iter.Seq[Run] {
	return func(yield func(Run) bool) {
		for i := b.next(0, true); i < maxRun; {
			end := b.next(i, false)
			if !yield(Run{Place(file*maxRun + i), end - i}) {
				return
			}
			i = b.next(end, true)
		}
	}
}

// usage is the state of a file's places. A file without held and spare places does not exist.
type usage struct {
	// held has the places with at least one holder, and spare the free ones that may have disk blocks. Invariant: no
	// place is in both.
	held, spare bitmap
	// failed says that a sync of the file has failed, or that the file lacks a held place. Its places are then neither
	// allocated nor changed any more.
	failed bool
}

// space counts the holders of places, and finds free ones. It does no IO. mu guards all fields.
type space struct {
	mu sync.Mutex
	// files is indexed by the number of the file.
	files []usage
	// shared has, for each place with more than one holder, the number of holders beyond the first.
	shared map[Place]int
	// spares is the number of spare places in all files.
	spares int
	// logKnown says that the raft log's holds are counted, and allKnown that those of all maps are too.
	logKnown, allKnown bool
	// inSpares and inFree look for runs of spares, and of any free places.
	inSpares, inFree search
}

// search is the state of a next-fit search, which continues in the file where it last ended.
type search struct {
	file int
	// fails is the shortest length for which the search is known to find no run, or 0 if there is none.
	fails int
}

func (s *space) usageOf(file int) *usage {
	if file >= len(s.files) {
		s.files = append(s.files, make([]usage, file+1-len(s.files))...)
	}
	return &s.files[file]
}

// start records the files of an earlier process. All their free places may have blocks.
func (s *space) start(existing []int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.usageOf(0)
	for _, file := range existing {
		s.spareAll(file)
	}
	s.logKnown = true
}

func (s *space) spareAll(file int) {
	u := s.usageOf(file)
	for i := range maxRun {
		s.spares += u.spare.set(i, !u.held.has(i) && !u.failed)
	}
	s.inSpares.fails, s.inFree.fails = 0, 0
}

// lastHeld returns the last held place of each file that has one.
func (s *space) lastHeld() (last []Place) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for file := range s.files {
		var end Place
		for run := range s.files[file].held.runs(file) {
			end = run.First + Place(run.Count)
		}
		if end != 0 {
			last = append(last, end-1)
		}
	}
	return last
}

// counted records that all holders are known.
func (s *space) counted() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.allKnown = true
}

// take returns n free places with one holder. It prefers spares, then holes, then a new file.
func (s *space) take(n int) (Run, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.allKnown || n > maxRun {
		return Run{}, false
	}
	first := s.find(&s.inSpares, n, func(u *usage) bitmap { return u.spare })
	if first == 0 {
		first = s.find(&s.inFree, n, func(u *usage) bitmap { return u.held.inverted() })
	}
	if first == 0 && len(s.files) == maxFiles {
		return Run{}, false
	}
	first = cmp.Or(first, Place(len(s.files)*maxRun))
	if *s.usageOf(first.file()) == (usage{}) {
		s.spareAll(first.file()) // a new file gets all its blocks at once
	}
	run := Run{first, n}
	s.holdLocked(run.all)
	return run, true
}

func (s *space) find(at *search, n int, candidates func(*usage) bitmap) Place {
	if at.fails != 0 && n >= at.fails {
		return 0
	}
	for range len(s.files) - 1 {
		if at.file < 1 || at.file >= len(s.files) {
			at.file = 1
		}
		for run := range candidates(&s.files[at.file]).runs(at.file) {
			if run.Count >= n && !s.files[at.file].failed {
				return run.First
			}
		}
		at.file++
	}
	at.fails = n
	return 0
}

func (s *space) hold(places iter.Seq[Place]) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.holdLocked(places)
}

func (s *space) holdLocked(places iter.Seq[Place]) {
	for p := range places {
		u := s.usageOf(p.file())
		s.spares += u.spare.set(p.index(), false)
		if u.held.set(p.index(), true) == 0 {
			s.shared[p]++
		}
	}
}

// release removes one holder from each place. A place that has no holder left becomes a spare if haveBlocks is set.
func (s *space) release(places iter.Seq[Place], haveBlocks bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for p := range places {
		switch s.shared[p] {
		case 0:
			u := s.usageOf(p.file())
			u.held.set(p.index(), false)
			s.spares += u.spare.set(p.index(), haveBlocks && !u.failed)
			s.inSpares.fails, s.inFree.fails = 0, 0
		case 1:
			delete(s.shared, p)
		default:
			s.shared[p]--
		}
	}
}

// soleHolder says whether the caller, who holds the place, may change it.
func (s *space) soleHolder(p Place) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.logKnown && s.shared[p] == 0 && !s.usageOf(p.file()).failed
}

// takeExcess holds and returns spares until at most keep are left, so that the caller can free their blocks. It starts
// with the shortest runs, which few payloads would fit into. A file without a held place is returned as one run of
// maxRun places.
func (s *space) takeExcess(keep int) (excess []Run) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.allKnown || s.spares <= keep {
		return nil
	}
	for file := range s.files {
		u := &s.files[file]
		if u.held == (bitmap{}) && u.spare != (bitmap{}) {
			excess = append(excess, Run{Place(file * maxRun), maxRun})
		} else {
			excess = slices.AppendSeq(excess, u.spare.runs(file))
		}
	}
	slices.SortStableFunc(excess, func(a, b Run) int { return a.Count - b.Count })
	for i, run := range excess {
		s.holdLocked(run.all)
		if s.spares <= keep {
			return excess[:i+1]
		}
	}
	return excess
}

func (s *space) fail(file int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	u := s.usageOf(file)
	for i := range maxRun {
		s.spares += u.spare.set(i, false)
	}
	u.failed = true
}

func (s *space) spareCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.spares
}
