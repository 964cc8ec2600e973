package copyset

import (
	"bytes"
	"errors"
	"os"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func TestChunkFileThatIsNotWhatItWasIsRepaired(t *testing.T) {
	for _, tc := range []struct {
		name   string
		damage func(path string, old []byte) error
	}{
		{"missing", func(path string, _ []byte) error { return os.Remove(path) }},
		{"an old copy", func(path string, old []byte) error { return os.WriteFile(path, old, 0o600) }},
		{"cut to nothing", func(path string, _ []byte) error { return os.Truncate(path, 0) }},
		{"cut short", func(path string, _ []byte) error { return os.Truncate(path, dataAt+4096) }},
	} {
		t.Run(tc.name, virtual.Test(func(t *testing.T) {
			g := newRig(t, 3, func(o *Options) { o.TrailingLogs = 1 })
			c := g.client(1)
			c.write(1, 0, pattern(1, 32<<10))
			g.awaitAllApplied()
			m := g.leader()
			path := chunkFile(t, m, 1)
			g.stop(m.id)
			old, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			g.start(m, nil)
			c.write(1, 0, pattern(2, 32<<10))
			g.awaitAllApplied()
			g.snapshotAll() // from here on the log does not help
			g.stop(m.id)
			if err := tc.damage(path, old); err != nil {
				t.Fatal(err)
			}
			g.start(m, nil)
			c.write(2, 0, pattern(3, 4096))
			g.awaitAllApplied()
			if g.leader() != m {
				if err := g.leader().replica.Load().TransferLeadership(t.Context(), m.id); err != nil {
					t.Fatal(err)
				}
			}
			c.want(1, 0, pattern(2, 32<<10))
			g.wantSameChunks()
		}))
	}
}

func TestMissingChunkIsRepairedBeforeSomebodyReadsIt(t *testing.T) {
	for name, alone := range map[string]bool{"its peers are there": false, "its peers come later": true} {
		t.Run(name, virtual.Test(func(t *testing.T) {
			g := newRig(t, 3, nil)
			g.client(1).write(1, 0, pattern(1, 32<<10))
			g.awaitAllApplied()
			g.snapshotAll()
			m := g.leader() // its raft snapshot covers all of its log: it has nothing to apply again
			path := chunkFile(t, m, 1)
			g.stop(m.id)
			var later []*member
			for _, other := range g.members {
				if alone && other != m {
					g.stop(other.id)
					later = append(later, other)
				}
			}
			g.must(os.Remove(path))
			g.start(m, nil)
			if alone {
				time.Sleep(lostCheck + time.Second) // the fault itself
			}
			for _, other := range later {
				g.start(other, nil)
			}
			g.until("the file is back", func() bool { _, err := os.Stat(path); return err == nil })
		}))
	}
}

// If all servers lose their power after a chunk was deleted, its file is missing on all of them,
// and no peer can help. The entries that are applied again must find that in order.
func TestChunkThatTheLogDeletesAgainMayBeMissing(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := buildRig(t, 3, &rig{replicated: true})
		c := g.client(1)
		c.write(1, 0, pattern(1, 32<<10))
		g.awaitAllApplied()
		g.snapshotAll()
		c.write(1, 512, pattern(2, 512)) // needs the rest of the block when it is applied again
		if err := c.do(c.change(backend.OpTrim, 1, 0, nil, testChunkSize)); err != nil {
			t.Fatal(err)
		}
		c.write(2, 0, pattern(3, 4096))
		g.awaitAllApplied()
		for id := range g.members {
			g.stop(id)
		}
		for _, m := range g.members {
			g.start(m, nil)
		}
		c.want(2, 0, pattern(3, 4096))
		c.want(1, 0, make([]byte, 32<<10))
		g.awaitAllApplied()
		for id, m := range g.members {
			if what := m.replica.Load().Trouble(); what != "" {
				t.Errorf("member %d: %s", id, what)
			}
			if n := m.store.Stats().ChecksumErrors; n != 0 {
				t.Errorf("member %d reports damage %d times, and there is none", id, n)
			}
		}
	})
}

func TestReplayReportsAFileThatIsReallyLost(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := buildRig(t, 3, &rig{replicated: true})
		c := g.client(1)
		c.write(1, 0, pattern(1, 32<<10))
		g.awaitAllApplied()
		g.snapshotAll()
		c.write(1, 512, pattern(2, 512))
		g.awaitAllApplied()
		m := g.follower()
		path := chunkFile(t, m, 1)
		g.stop(m.id)
		g.must(os.Remove(path))
		g.start(m, nil)
		g.awaitAllApplied()
		if m.store.Stats().ChecksumErrors == 0 {
			t.Error("the loss is not reported")
		}
	})
}

func TestDamagedAgesAreNoticed(t *testing.T) {
	list := new(state.Encoder)
	for _, v := range []uint64{2, 5, 1000, 7, 1001} {
		list.Uvarint(v)
	}
	b := bytes.NewBufferString("snapshot")
	if err := agesSection.write(b, list); err != nil {
		t.Fatal(err)
	}
	good := b.Bytes()
	ages, err := readAges(bytes.NewReader(good), 8)
	if err != nil || len(ages) != 2 || ages[0] != (chunkAge{5, 1000}) || ages[1] != (chunkAge{12, 1001}) {
		t.Errorf("got %v, %v", ages, err)
	}
	if ages, err := readAges(bytes.NewReader(good[:8]), 8); err != nil || ages != nil {
		t.Errorf("file of an older program: %v, %v", ages, err)
	}
	for i := 8; i < len(good); i++ {
		bad := bytes.Clone(good)
		bad[i] ^= 1
		if _, err := readAges(bytes.NewReader(bad), 8); !errors.Is(err, backend.ErrChecksum) {
			t.Errorf("byte %d flipped: %v", i, err)
		}
		if i > 8 {
			if _, err := readAges(bytes.NewReader(good[:i]), 8); !errors.Is(err, backend.ErrChecksum) {
				t.Errorf("cut at %d: %v", i, err)
			}
		}
	}
}

// FuzzReadAges gives each list its right sum, so that the decoder sees it.
func FuzzReadAges(f *testing.F) {
	f.Add([]byte{2, 5, 100, 7, 101})
	f.Add([]byte{0xff, 0xff, 0xff, 0x7f})
	f.Fuzz(func(t *testing.T, raw []byte) {
		list, b := new(state.Encoder), new(bytes.Buffer)
		if _, err := list.Write(raw); err != nil {
			t.Fatal(err)
		}
		if err := agesSection.write(b, list); err != nil {
			t.Fatal(err)
		}
		ages, err := readAges(bytes.NewReader(b.Bytes()), 0)
		if err == nil && 2*len(ages) > len(raw) {
			t.Errorf("%d chunks from %d bytes", len(ages), len(raw))
		}
	})
}
