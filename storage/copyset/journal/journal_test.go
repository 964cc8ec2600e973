package journal

import (
	"bytes"
	"math/bits"
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
)

const (
	chunkSize   = 16 << 20
	chunkBlocks = chunkSize / state.BlockBytes
)

// firstChunks are the chunks with ids below a number.
type firstChunks int

func (n *firstChunks) BitmapWords() int { return int(*n) * chunkBlocks / 64 }

func (n *firstChunks) Get(id backend.ChunkID) (state.ChunkInfo, bool) {
	return state.ChunkInfo{}, id < backend.ChunkID(*n)
}

// model writes to a journal, and knows the entry that last changed each block.
type model struct {
	*Journal
	chunks  firstChunks
	index   uint64
	changed []uint64
	random  *rand.Rand
}

func newModel(chunks int, seed uint64) *model {
	m := &model{chunks: firstChunks(chunks), changed: make([]uint64, chunks*chunkBlocks), random: rand.New(rand.NewPCG(seed, 1))}
	m.Journal = New(&m.chunks)
	return m
}

func (m *model) write(off, length int64) {
	m.index++
	op := backend.Op{Kind: backend.OpWrite, Chunk: backend.ChunkRef{ID: backend.ChunkID(off / chunkSize), Size: chunkSize}, Off: off % chunkSize}
	op.Len = min(length, chunkSize-op.Off)
	m.Record(m.index, []backend.Op{op})
	for block := off / state.BlockBytes; block*state.BlockBytes < off+op.Len; block++ {
		m.changed[block] = m.index
	}
}

func (m *model) fill() {
	for off := int64(0); off < int64(m.chunks)*chunkSize; off += 1 << 20 {
		m.write(off, 1<<20)
	}
}

// scatter writes single blocks at random among the first ones.
func (m *model) scatter(writes, among int) {
	for range writes {
		m.write(int64(m.random.IntN(among))*state.BlockBytes, state.BlockBytes)
	}
}

// check returns how many blocks have changed since an entry, and how many the journal names.
func (m *model) check(t *testing.T, since uint64) (changed, named int) {
	t.Helper()
	blocks, known := m.Since(since)
	if !known {
		t.Fatalf("the changes since entry %d are not known", since)
	}
	for block, index := range m.changed[:int(m.chunks)*chunkBlocks] {
		if index <= since {
			continue
		}
		changed++
		if set, at := blocks[backend.ChunkID(block/chunkBlocks)], block%chunkBlocks; at/64 >= len(set) || set[at/64]>>(at%64)&1 == 0 {
			t.Fatalf("entry %d changed block %d, which is not among the changes since entry %d", index, block, since)
		}
	}
	for _, set := range blocks {
		for _, w := range set {
			named += bits.OnesCount64(w)
		}
	}
	return changed, named
}

func TestAnswersAreExactAlsoAfterARestart(t *testing.T) {
	for seed := range uint64(20) {
		m := newModel(4, seed)
		for i := range 2000 {
			m.write(m.random.Int64N(4*chunkSize), 1+m.random.Int64N(1<<m.random.IntN(22)))
			if i%500 == 499 {
				stored, err := Decode(bytes.NewReader(m.Freeze().Encode().Bytes()))
				if err != nil {
					t.Fatal(err)
				}
				m.Journal = New(&m.chunks)
				m.Load(stored)
			}
		}
		for range 20 {
			if changed, named := m.check(t, m.random.Uint64N(m.index+1)); named != changed {
				t.Fatalf("seed %d: the journal names %d blocks, and %d have changed", seed, named, changed)
			}
		}
	}
}

// A volume of 4 GiB is filled, and then changes while a follower is away.
func TestAnswerIsInProportionToWhatWasMissed(t *testing.T) {
	const chunks, blocks = 256, 256 * chunkBlocks
	for name, away := range map[string]func(*model){
		"scattered":       func(m *model) { m.scatter(blocks/100, blocks) },
		"more than fits":  func(m *model) { m.scatter(blocks/8, blocks) },
		"again and again": func(m *model) { m.scatter(blocks/2, blocks/100) },
	} {
		m := newModel(chunks, 0)
		m.fill()
		left := m.index
		m.Forget(left - 512) // the follower's raft snapshot is as old as the log allows
		away(m)
		if changed, named := m.check(t, left); named > 3*changed {
			t.Errorf("%s: the journal names %d blocks, and %d have changed", name, named, changed)
		}
	}
}

func TestMemoryIsBounded(t *testing.T) {
	m := newModel(256, 0)
	m.scatter(200_000, len(m.changed))
	if words, limit := m.wordsLocked(), spareWords+2*m.chunks.BitmapWords(); words > limit || len(m.ended) > 100 {
		t.Errorf("%d words in %d spans, the limit is %d words", words, len(m.ended), limit)
	}
	m.check(t, m.index/2)
	m.chunks = 4 // a purge
	m.scatter(sealAt, 4*chunkBlocks)
	if words := m.wordsLocked(); words > spareWords {
		t.Errorf("%d words for 4 chunks", words)
	}
	m.check(t, 0)
}

func TestForgottenEntriesAreUnknown(t *testing.T) {
	m := newModel(1, 0)
	m.scatter(1000, chunkBlocks)
	m.Forget(600)
	if _, known := m.Since(599); known {
		t.Error("the changes since a forgotten entry count as known")
	}
	m.check(t, 600)
	m.Forget(m.index)
	if m.Weight() != 0 {
		t.Errorf("a journal that has forgotten everything weighs %d", m.Weight())
	}
}

func TestLearnedChangesArePassedOn(t *testing.T) {
	m := newModel(1, 0)
	m.write(0, 1)
	m.Learn(5000, map[backend.ChunkID][]uint64{1: {0, 6}})
	m.index = 40 // the raft snapshot is older than the answer of its source, and has no chunk 1 yet
	m.scatter(1000, chunkBlocks)
	if got, _ := m.Since(4500); !reflect.DeepEqual(got[1], []uint64{0, 6}) {
		t.Errorf("changes since entry 4500: %v", got)
	}
	m.check(t, 0)
}

func FuzzDecode(f *testing.F) {
	m := newModel(2, 0)
	m.scatter(100, 2*chunkBlocks)
	f.Add(m.Freeze().Encode().Bytes())
	f.Add([]byte{0, 1, 5, 5, 0xff, 0xff, 0xff, 0x7f})
	f.Fuzz(func(t *testing.T, raw []byte) {
		decoded, err := Decode(bytes.NewReader(raw))
		if err != nil {
			return
		}
		again, err := Decode(bytes.NewReader(decoded.Encode().Bytes()))
		if err != nil || !reflect.DeepEqual(decoded, again) {
			t.Errorf("%+v comes back as %+v, %v", decoded, again, err)
		}
	})
}

func BenchmarkRecord(b *testing.B) {
	m := newModel(1024, 0)
	for b.Loop() {
		m.scatter(1, len(m.changed))
	}
}
