package state

import (
	"bufio"
	"bytes"
	"encoding/hex"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/opencurve/curve-nbd/backend"
)

// naive is a volume as backend.Op tells of it: sets that forget nothing but what a
// newer epoch outdates.
type naive struct {
	deleted bool
	epoch   backend.Epoch
	low     map[backend.SessionID]uint64
	done    map[backend.SessionID]map[uint64]bool
}

func (n *naive) decide(op *backend.Op) Verdict {
	if n.deleted || op.Epoch < n.epoch {
		return verdictStale
	}
	if op.Epoch > n.epoch || n.done == nil {
		*n = naive{epoch: op.Epoch, low: map[backend.SessionID]uint64{}, done: map[backend.SessionID]map[uint64]bool{}}
	}
	if n.done[op.Session] == nil {
		n.done[op.Session] = map[uint64]bool{}
	}
	n.low[op.Session] = max(n.low[op.Session], op.Low)
	if op.Seq < n.low[op.Session] || n.done[op.Session][op.Seq] {
		return VerdictDone
	}
	n.done[op.Session][op.Seq] = true
	return VerdictApply
}

func tableBytes(f *Volumes, listed bool) []byte {
	to := new(Encoder)
	f.encode(to, listed)
	return to.Bytes()
}

func (s *State) bytes() []byte {
	data, err := s.Encode()
	if err != nil {
		panic(err)
	}
	return data.Bytes()
}

// recode is the table after a trip through a raft snapshot.
func recode(t interface{ Fatalf(string, ...any) }, f *Volumes, listed bool) *Volumes {
	data := tableBytes(f, listed)
	rest := bytes.NewReader(data)
	d := &decoder{from: bufio.NewReader(rest)}
	again, err := decodeVolumeTable(d, listed)
	if err != nil || rest.Len()+d.from.Buffered() != 0 {
		t.Fatalf("decode: %v, %d bytes left", err, rest.Len()+d.from.Buffered())
	}
	if !bytes.Equal(tableBytes(again, listed), data) {
		t.Fatalf("the decoded table encodes differently")
	}
	return again
}

func TestVolumesDecideAsANaiveSet(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		f := newVolumeTable()
		model := map[backend.VolumeID]*naive{}
		next := map[[2]uint64]uint64{} // highest seq used of (volume, session)
		for range rapid.IntRange(1, 200).Draw(t, "ops") {
			if rapid.IntRange(0, 20).Draw(t, "snapshot") == 0 {
				f = recode(t, f, rapid.Bool().Draw(t, "listed"))
			}
			op := backend.Op{
				Volume:  backend.VolumeID(rapid.IntRange(1, 2).Draw(t, "volume")),
				Epoch:   backend.Epoch(rapid.IntRange(1, 4).Draw(t, "epoch")),
				Session: backend.SessionID(rapid.IntRange(1, 3).Draw(t, "session")),
			}
			key := [2]uint64{uint64(op.Volume), uint64(op.Session)}
			step := rapid.SampledFrom([]uint64{0, 1, 2, 63, 64, 65, 200, windowBits - 1, windowBits, 2 * windowBits}).Draw(t, "step")
			back := rapid.SampledFrom([]uint64{0, 1, 5, 64, 200, windowBits}).Draw(t, "back")
			op.Seq = max(1, next[key]+step-min(back, next[key]+step))
			next[key] = max(next[key], op.Seq)
			lag := rapid.SampledFrom([]uint64{0, 1, 63, 64, 100, windowBits - 1}).Draw(t, "lag")
			op.Low = op.Seq - min(lag, op.Seq)
			if model[op.Volume] == nil {
				model[op.Volume] = &naive{}
			}
			if rapid.IntRange(0, 100).Draw(t, "delete") == 0 {
				f.Delete(op.Volume)
				model[op.Volume] = &naive{deleted: true, epoch: DeletedEpoch}
			}
			want := model[op.Volume].decide(&op)
			if got := f.Decide(&op); got != want {
				t.Fatalf("%+v: verdict %d, expected %d", op, got, want)
			}
			if f.EpochOf(op.Volume) != model[op.Volume].epoch {
				t.Fatalf("epoch %d, expected %d", f.EpochOf(op.Volume), model[op.Volume].epoch)
			}
		}
	})
}

func TestLeastUsedSessionIsForgottenAndRefused(t *testing.T) {
	f := newVolumeTable()
	op := backend.Op{Volume: 1, Epoch: 1, Seq: 1, Low: 1}
	for id := range maxSessions {
		op.Session = backend.SessionID(id + 1)
		f.Decide(&op)
	}
	op.Session, op.Seq = 1, 2 // used again: 2 is the oldest now
	f.Decide(&op)
	op.Session, op.Seq = maxSessions+1, 1
	if f.Decide(&op) != VerdictApply {
		t.Fatal("a new session was refused")
	}
	op.Session = 2
	if got := f.Decide(&op); got != verdictStale {
		t.Errorf("a change of the forgotten session: verdict %d, expected stale: it may be a duplicate", got)
	}
	op.Session = 1
	if got := f.Decide(&op); got != VerdictDone {
		t.Errorf("a duplicate of a remembered session: verdict %d", got)
	}
	op.Epoch, op.Session = 2, 2
	if f.Decide(&op) != VerdictApply {
		t.Error("the session was refused in a newer epoch")
	}
	recode(t, f, true)
}

func TestDecisionsDoNotAllocateOnceTheSessionIsKnown(t *testing.T) {
	f := newVolumeTable()
	op := backend.Op{Volume: 1, Epoch: 1, Session: 1, Seq: 1, Low: 1}
	f.Decide(&op)
	if n := testing.AllocsPerRun(1000, func() {
		op.Seq++
		op.Low = op.Seq - min(op.Seq-1, 100)
		if f.Decide(&op) != VerdictApply {
			t.Fatal("refused")
		}
	}); n != 0 {
		t.Errorf("%v allocations for a decision", n)
	}
}

func sampleState() *State {
	st := &State{Volumes: newVolumeTable(), Chunks: newChunkSet(), Applied: 100, Ceiling: 120}
	for seq := range uint64(200) {
		if seq%3 == 0 {
			st.Volumes.Decide(&backend.Op{Volume: 7, Epoch: 2, Session: 9, Seq: seq + 1, Low: 1})
		}
	}
	st.Volumes.raise(8, 3)
	st.Volumes.Delete(9)
	st.Chunks.create(5, ChunkInfo{Volume: 7, size: testChunkSize})
	st.Chunks.create(1<<40, ChunkInfo{Volume: 8, size: 16 << 20})
	st.Chunks.publish(st.Chunks.Ids())
	return st
}

// manyDeleted is a state that older servers do not understand.
func manyDeleted() *State {
	st := sampleState()
	for id := range backend.VolumeID(maxListed + 1) {
		st.Volumes.Delete(id + 100)
	}
	return st
}

func FuzzDecodeState(f *testing.F) {
	f.Add(sampleState().bytes())
	f.Add((&State{Volumes: newVolumeTable(), Chunks: newChunkSet()}).bytes())
	f.Add(manyDeleted().bytes())
	f.Add(layeredState().bytes())
	f.Fuzz(func(t *testing.T, data []byte) {
		st, err := Decode(bytes.NewReader(data))
		if err != nil {
			return
		}
		again := st.bytes()
		st2, err := Decode(bytes.NewReader(again))
		if err != nil {
			t.Fatalf("what was decoded encodes to what does not decode: %v", err)
		}
		if !bytes.Equal(st2.bytes(), again) {
			t.Error("not stable")
		}
	})
}

// While servers of two versions are in a group, both decide alike: to the older one the
// deletion of a volume is one more open of it. This is what it makes of the log.
func TestDeletionIsAnEpochToOlderServers(t *testing.T) {
	newer, older := newVolumeTable(), newVolumeTable()
	op := backend.Op{Volume: 7, Epoch: 2, Session: 3, Seq: 5, Low: 1}
	newer.Decide(&op)
	older.Decide(&op)
	newer.Delete(7)
	v := older.byID[7]
	v.sessions, v.forgotten = nil, 0
	v.epoch.Store(uint64(DeletedEpoch))
	for _, epoch := range []backend.Epoch{1, 2, 3, DeletedEpoch - 1} {
		for _, seq := range []uint64{5, 6} {
			op := backend.Op{Volume: 7, Epoch: epoch, Session: 4, Seq: seq, Low: 1}
			if a, b := newer.Decide(&op), older.Decide(&op); a != b {
				t.Errorf("epoch %d, seq %d: verdict %d, of an older server %d", epoch, seq, a, b)
			}
		}
	}
	if a, b := tableBytes(newer, true), tableBytes(older, true); !slices.Equal(a, b) {
		t.Errorf("raft snapshot\n%x, of an older server\n%x", a, b)
	}
	if again := recode(t, older, true); again.EpochOf(7) != DeletedEpoch || len(again.byID) != 0 {
		t.Errorf("epoch %d, %d volumes remembered from an older server's raft snapshot", again.EpochOf(7), len(again.byID))
	}
}

func TestVolumeSetIsASet(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var s volumeSet
		want := map[backend.VolumeID]bool{}
		ids := rapid.SliceOf(rapid.OneOf(rapid.Uint64Range(1, 300), rapid.Uint64Range(4000, 9000), rapid.Uint64())).Draw(t, "ids")
		for _, id := range ids {
			s.add(backend.VolumeID(id))
			want[backend.VolumeID(id)] = true
		}
		if s.len() != len(want) || len(s.ids()) != len(want) || !slices.IsSorted(s.ids()) {
			t.Fatalf("%d ids, %d listed, expected %d", s.len(), len(s.ids()), len(want))
		}
		for id := range want {
			if !s.has(id) || s.has(id+1) != want[id+1] {
				t.Fatalf("wrong about %d or the one after", id)
			}
		}
	})
}

func layeredState() *State {
	st := &State{Volumes: newVolumeTable(), Chunks: newChunkSet(), Layers: newLayerTable()}
	st.Layers.SetVersions(7, Versions{Newest: 4, Prepared: true, snapshots: []uint32{2}, Serial: 9})
	st.Layers.stacks[1] = Stack{{Version: 3, Blocks: BlockMap{0, ^uint64(0), 5, 0}}}
	for _, id := range []backend.ChunkID{1, LayerID(1, 3)} {
		st.Chunks.create(id, ChunkInfo{Volume: 7, size: 1 << 20})
	}
	return st
}

func TestFormatsOfSnapshotsStay(t *testing.T) {
	step := EncodeStep(backend.SnapshotStep{Kind: backend.StepKeep, Volume: 7, Version: 4, Keep: []uint32{2}})
	moved := (&Move{View: 7, Serial: 9, Chunk: 1, Blocks: []Block{{Index: 3, Hole: true}}}).Encode()
	revert := EncodeRevert(backend.Revert{Snapshot: backend.VolumeID(7).At(2), Epoch: 5, Chunks: []backend.ChunkID{1}})
	linked := layeredState()
	linked.Layers.stacks[1][0].Link = 1
	for want, got := range map[string][]byte{
		"070000000002000005000000000000000100000000000000":                                     revert[commandHeaderSize:],
		"040000000000020107148080808080e08080800107140107040109010200010205000000000000000001": linked.bytes(),
		"0700000000000000040000000302000000":                                                   step[commandHeaderSize:],
		"07000000000000000900000000000000010000000000000003000080":                             moved[commandHeaderSize:],
		"030000000000020107148080808080e080808001071401070401090102000102050000000000000000":   layeredState().bytes(),
	} {
		if hex.EncodeToString(got) != want {
			t.Errorf("got %x, want %s", got, want)
		}
	}
}
