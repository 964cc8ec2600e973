package chunkserver

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func TestDirectoryKnowsThatItWasCopied(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	d := &dataDir{fs: disk.OS(), path: dir}
	d.startLog = startRecord{Number: 3, Starts: []uint64{7, 8, 9}}
	if err := d.saveStartRecord(true); err != nil {
		t.Fatal(err)
	}
	load := func(path string) (startRecord, bool) {
		t.Helper()
		d := &dataDir{fs: disk.OS(), path: path}
		moved, err := d.loadStartRecord()
		if err != nil {
			t.Fatal(err)
		}
		return d.startLog, moved
	}
	if l, moved := load(dir); moved || l.Number != 3 || len(l.Starts) != 3 {
		t.Errorf("where it was: %+v, moved %v", l, moved)
	}
	renamed := dir + "-renamed"
	if err := os.Rename(dir, renamed); err != nil {
		t.Fatal(err)
	}
	if _, moved := load(renamed); moved {
		t.Error("a renamed directory is no copy")
	}
	if err := os.CopyFS(dir, os.DirFS(renamed)); err != nil {
		t.Fatal(err)
	}
	if l, moved := load(dir); !moved || l.Number != 3 {
		t.Errorf("a copy: %+v, moved %v", l, moved)
	}
	// One damaged copy of the record is no loss.
	if err := os.WriteFile(renamed+"/life.1", []byte("rubbish"), 0o600); err != nil {
		t.Fatal(err)
	}
	if l, moved := load(renamed); moved || l.Number != 3 {
		t.Errorf("with a damaged record: %+v, moved %v", l, moved)
	}
}

func TestRestoredDirectoryNeitherVotesNorServes(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startCluster(t, 3, 1, nil)
		r := c.dial()
		r.write(1, 100, 0, 1)
		c.kill(0)
		backup := c.disks[0].Crash(1)
		c.start(0)
		c.mds.await(t, "the server to follow", func(m *fakeMDS) bool { return c.replicaOf(m, 1, 1).Leader != 0 })
		c.kill(1)
		r.write(1, 100, 0, 2) // acknowledged by the first and the third
		c.kill(0)
		c.kill(2)
		c.disks[0] = backup
		c.mds.edit(func(m *fakeMDS) { m.older = c.uuids[0] })
		c.start(0)
		c.start(1)
		// These two have an old log each, and would be a majority.
		c.mds.await(t, "the restored replica to count as damaged", func(m *fakeMDS) bool {
			return m.beats[1] > 0 && c.replicaOf(m, 1, 1).State == backend.ReplicaDamaged
		})
		enough := 0
		c.mds.edit(func(m *fakeMDS) { enough = m.beats[2] + 40 }) // two seconds, in which others elect a leader
		c.mds.await(t, "some time to pass", func(m *fakeMDS) bool {
			if l := m.leaderOf(1); l != 0 {
				t.Errorf("%v leads, though the newest replica is away", l)
				return true
			}
			return m.beats[2] > enough
		})
		c.kill(0)
		c.start(0) // and it does not forget that
		c.start(2)
		r.wantBlock(1, 100, 0, 2)
		c.rebuild(1, 1)
		r.wantBlock(1, 100, 0, 2)
	})
}

func TestReplicaThatWentBackIsStopped(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startCluster(t, 3, 2, nil)
		r := c.dial()
		r.write(1, 100, 0, 1)
		c.mds.edit(func(m *fakeMDS) { m.outdated[1] = 2 })
		c.mds.await(t, "the replica to count as damaged", func(m *fakeMDS) bool {
			return c.replicaOf(m, 2, 1).State == backend.ReplicaDamaged && c.replicaOf(m, 2, 2).State == backend.ReplicaOK
		})
		c.mds.edit(func(m *fakeMDS) { delete(m.outdated, 1) })
		c.rebuild(1, 2)
		r.wantBlock(1, 100, 0, 1)
	})
}

// movedFS is a file system on which every file has been copied since.
type movedFS struct{ *crashfs.FS }

func (movedFS) Place(path string) (string, error) { return "elsewhere/" + path, nil }

func TestCopiedDirectoryAsksTheMDSFirst(t *testing.T) {
	mds := newFakeMDS()
	m := crashfs.New(crashfs.Options{})
	start := func(fs disk.FS) error {
		t.Helper()
		s, err := Open(fs, "/data", testOptions(t, mds))
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		return errors.Join(s.Start(ctx), s.Close())
	}
	if err := start(m); err != nil {
		t.Fatal(err)
	}
	mds.edit(func(m *fakeMDS) { m.down = true })
	if err := start(m); err != nil {
		t.Errorf("untouched, without an MDS: %v", err)
	}
	if err := start(movedFS{m}); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a copy, without an MDS: %v", err)
	}
	mds.edit(func(m *fakeMDS) { m.down, m.twin = false, "alive at 10.0.0.2:6710" })
	if err := start(movedFS{m}); !errors.Is(err, backend.ErrBusy) || !strings.Contains(err.Error(), "alive") {
		t.Errorf("a copy beside the original: %v", err)
	}
	mds.edit(func(m *fakeMDS) { m.twin = "" })
	if err := start(movedFS{m}); err != nil {
		t.Errorf("a copy instead of the original: %v", err)
	}
	mds.edit(func(m *fakeMDS) { m.down = true })
	if err := start(movedFS{m}); err != nil {
		t.Errorf("once it was confirmed, without an MDS: %v", err)
	}
}

func TestForgottenServerEnds(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		var ended atomic.Bool
		c := startCluster(t, 1, 1, func(_ int, o *Options) {
			o.Fatal = func(err error) { ended.Store(errors.Is(err, backend.ErrNotFound)) }
		})
		c.mds.edit(func(m *fakeMDS) { m.servers, m.forgot = nil, true })
		eventually(t, "its end", ended.Load)
	})
}
