package copyset

import (
	"bytes"
	"encoding/hex"
	"errors"
	"io"
	"log/slog"
	"os"
	"slices"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func sampleMeta() *raft.SnapshotMeta {
	return &raft.SnapshotMeta{Index: 11, Term: 3, ConfigurationIndex: 2, Configuration: raft.Configuration{
		Servers: []raft.Server{{ID: "1", Address: "1"}, {Suffrage: raft.Nonvoter, ID: "2", Address: "2"}},
	}}
}

func snapshotFile(t testing.TB, id backend.CopysetID, meta *raft.SnapshotMeta, st *state.State) []byte {
	t.Helper()
	data, err := st.Encode()
	if err != nil {
		t.Fatal(err)
	}
	var b bytes.Buffer
	if err := writeSnapshot(&b, id, meta, data); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func encoded(st *state.State) []byte {
	data, err := st.Encode()
	if err != nil {
		panic(err)
	}
	return data.Bytes()
}

func TestSnapshotFileIsGolden(t *testing.T) {
	raw := snapshotFile(t, 5, sampleMeta(), state.NewMachine(5, false).At(10, 0))
	want := "4375727665525" + "36e0100000005000000" + "0b00000000000000" + "0300000000000000" + "0200000000000000"
	if got := hex.EncodeToString(raw); got[:len(want)] != want {
		t.Errorf("header is\n%s, expected\n%s", got[:len(want)], want)
	}
	id, meta, from, err := readSnapshot(bytes.NewReader(raw))
	if err != nil || id != 5 || meta.Index != 11 || meta.Term != 3 || meta.ConfigurationIndex != 2 || len(meta.Configuration.Servers) != 2 {
		t.Fatalf("%v %+v %v", id, meta, err)
	}
	if data, err := io.ReadAll(from); err != nil || !bytes.Equal(data, []byte{1, 10, 0, 0, 0, 0}) {
		t.Errorf("state %x", data)
	}
}

// olderFile was written before deleted volumes were forgotten.
var olderFile, _ = hex.DecodeString("437572766552536e01000000050000000b00000000000000030000000000000002000000000000003e0000003d000000" +
	"81a7536572766572739283a741646472657373a131a24944a131a853756666726167650083a741646472657373a132a24944a132a8537566667261676501" +
	"01647843020702000109014304499224499224499224499224499224499224499224499224490000000000000008" +
	"03000002050710fbffffffff1f08189ab21aee")

func TestFilesOfOlderServersAreReadAndWritten(t *testing.T) {
	raw := olderFile
	id, meta, from, err := readSnapshot(bytes.NewReader(raw))
	if err != nil {
		t.Fatal(err)
	}
	st, err := state.Decode(from)
	if err != nil {
		t.Fatal(err)
	}
	if again := snapshotFile(t, id, meta, st); !bytes.Equal(again, raw) {
		t.Errorf("written again it is\n%x, expected\n%x", again, raw)
	}
	for seq, want := range map[uint64]state.Verdict{1: state.VerdictDone, 2: state.VerdictApply, 199: state.VerdictDone, 201: state.VerdictApply} {
		if got := st.Volumes.Decide(&backend.Op{Volume: 7, Epoch: 2, Session: 9, Seq: seq, Low: 1}); got != want {
			t.Errorf("seq %d: verdict %d, expected %d", seq, got, want)
		}
	}
	if len(st.Chunks.Ids()) != 2 || st.Volumes.EpochOf(8) != 3 {
		t.Errorf("%d chunks, epoch %d", len(st.Chunks.Ids()), st.Volumes.EpochOf(8))
	}
}

func TestEveryFlippedByteOfASnapshotIsNoticed(t *testing.T) {
	raw := olderFile
	for i := range raw {
		bad := bytes.Clone(raw)
		bad[i] ^= 0x10
		if _, _, _, err := readSnapshot(bytes.NewReader(bad)); !errors.Is(err, backend.ErrChecksum) {
			t.Fatalf("byte %d flipped: %v", i, err)
		}
	}
}

func FuzzDecodeSnapshot(f *testing.F) {
	f.Add(olderFile)
	f.Fuzz(func(t *testing.T, raw []byte) {
		id, meta, from, err := readSnapshot(bytes.NewReader(raw))
		if err != nil {
			return
		}
		data := new(state.Encoder)
		if n, err := io.Copy(data, from); err != nil || n != meta.Size {
			t.Fatalf("state of %d bytes, expected %d: %v", n, meta.Size, err)
		}
		var again bytes.Buffer
		if err := writeSnapshot(&again, id, meta, data); err != nil {
			t.Fatal(err)
		}
		if again.Len() == len(raw) && !bytes.Equal(again.Bytes()[:40], raw[:40]) {
			t.Error("another header")
		}
	})
}

func quiet() *slog.Logger { return slog.New(slog.NewTextHandler(io.Discard, nil)) }

// takeSnapshot makes a snapshot as raft does of the local state.
func takeSnapshot(t *testing.T, s *snapshots, index uint64) error {
	t.Helper()
	to, err := s.Create(raft.SnapshotVersionMax, index, 1, sampleMeta().Configuration, 1, nil)
	if err != nil {
		return err
	}
	to.(*sink).local = &localState{ages: new(state.Encoder)}
	if _, err := to.Write(encoded(state.NewMachine(5, false).At(index, 0))); err != nil {
		return err
	}
	return to.Close()
}

var errPowerCut = errors.New("power cut")

// A power cut at every call leaves the last snapshot that was reported, or the one
// under way.
func TestSnapshotsSurviveEveryPowerCut(t *testing.T) {
	const dir = "/d"
	for cut := 1; ; cut++ {
		fs := crashfs.New(crashfs.Options{})
		if err := errors.Join(fs.MkdirAll(dir), fs.SyncAll(dir)); err != nil {
			t.Fatal(err)
		}
		calls := 0
		fs.OnCall(func(c crashfs.Call) error {
			if c.Op.Changes() {
				calls++
			}
			if calls >= cut {
				return errPowerCut
			}
			return nil
		})
		reported, begun := uint64(0), uint64(0)
		func() {
			s, _, err := openSnapshots(fs, dir, 5, quiet())
			if err != nil {
				return
			}
			for index := uint64(1); index <= 4; index++ {
				begun = index
				if takeSnapshot(t, s, index) != nil {
					return
				}
				reported = index
			}
		}()
		done := calls < cut
		after := fs.Crash(uint64(cut))
		s, st, err := openSnapshots(after, dir, 5, quiet())
		if err != nil {
			t.Fatalf("cut %d: %v", cut, err)
		}
		got := uint64(0)
		if st != nil {
			got = s.newest().Index
			if st.Applied != got {
				t.Fatalf("cut %d: state of %d in the snapshot of %d", cut, st.Applied, got)
			}
		}
		if got < reported || got > begun {
			t.Fatalf("cut %d: snapshot %d is there, expected %d to %d", cut, got, reported, begun)
		}
		if err := takeSnapshot(t, s, 9); err != nil {
			t.Fatalf("cut %d: the next one: %v", cut, err)
		}
		if names, _ := after.ReadDir(dir); len(names) != 1 {
			t.Fatalf("cut %d: %v are left", cut, names)
		}
		if done {
			return
		}
	}
}

func TestOlderSnapshotDoesNotReplaceANewerOne(t *testing.T) {
	s, _, err := openSnapshots(disk.OS(), t.TempDir(), 5, quiet())
	if err != nil {
		t.Fatal(err)
	}
	if err := takeSnapshot(t, s, 9); err != nil {
		t.Fatal(err)
	}
	if err := takeSnapshot(t, s, 8); err == nil {
		t.Error("a snapshot of entry 8 replaced that of entry 9")
	}
	if got := s.newest().Index; got != 9 {
		t.Errorf("newest is of %d", got)
	}
}

// A replica whose raft snapshot rotted must not come up as one that knows nothing.
func TestRottenSnapshotIsDamage(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, func(o *Options) { o.TrailingLogs = 1 })
		c := g.client(1)
		for i := range 20 {
			c.write(1, int64(i)*512, pattern(byte(i), 512))
		}
		g.awaitAllApplied()
		m := g.follower()
		if err := m.replica.Load().Snapshot(); err != nil {
			t.Fatal(err)
		}
		g.stop(m.id)
		names, err := os.ReadDir(m.dir + "/raft")
		if err != nil {
			t.Fatal(err)
		}
		i := slices.IndexFunc(names, func(e os.DirEntry) bool { _, ok := snapshotNumber(e.Name()); return ok })
		path := m.dir + "/raft/" + names[i].Name()
		raw, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		raw[len(raw)/2] ^= 1
		if err := os.WriteFile(path, raw, 0o600); err != nil {
			t.Fatal(err)
		}
		g.prepare(m)
		if err := g.open(m); !errors.Is(err, backend.ErrChecksum) {
			t.Errorf("open: %v, expected ErrChecksum", err)
		}
	})
}

// A follower has a tail right behind its raft snapshot that nobody else has. Raft
// itself would not find the entry before the tail.
func TestTailBehindASnapshotIsReplaced(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, func(o *Options) { o.TrailingLogs = 1 })
		c := g.client(1)
		c.write(1, 0, pattern(1, 512))
		tailTerm := g.leader().replica.Load().node.Term()
		if err := g.leader().replica.Load().TransferLeadership(t.Context(), 0); err != nil {
			t.Fatal(err)
		}
		for i := range 10 {
			c.write(1, int64(i)*512, pattern(byte(i), 512))
		}
		g.awaitAllApplied()
		m := g.follower()
		if err := m.replica.Load().Snapshot(); err != nil {
			t.Fatal(err)
		}
		g.stop(m.id)
		g.prepare(m)
		last, err := m.log.LastIndex()
		if err != nil {
			t.Fatal(err)
		}
		s, _, err := openSnapshots(m.fs, m.dir+"/raft", 5, quiet())
		if err != nil {
			t.Fatal(err)
		}
		first, index := s.newest().Index+1, s.newest().Index
		var tail []*raft.Log
		for i := range uint64(5) {
			tail = append(tail, &raft.Log{Index: first + i, Term: tailTerm, Type: raft.LogCommand, Data: sealed(state.NewCommand(0), state.KindBarrier, 0)})
		}
		if last >= first {
			if err := m.log.DeleteRange(first, last); err != nil {
				t.Fatal(err)
			}
		}
		if err := m.log.StoreLogs(tail); err != nil {
			t.Fatal(err)
		}
		if from, _ := m.log.FirstIndex(); from <= index {
			if err := m.log.DeleteRange(from, index); err != nil {
				t.Fatal(err)
			}
		}
		for range 10 {
			c.write(1, 0, pattern(77, 512)) // none of the leader's entries there is of tailTerm
		}
		if err := g.open(m); err != nil {
			t.Fatal(err)
		}
		c.write(1, 512, pattern(78, 512))
		g.wantSameChunks()
	})
}
