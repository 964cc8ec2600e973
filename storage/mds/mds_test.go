package mds_test

import (
	"log/slog"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/testkit"
)

func newMDS(t *testing.T, db store.Store, opts mds.Options) *mds.MDS {
	t.Helper()
	m, err := mds.New(db, opts)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.Close() })
	return m
}

func openBolt(t *testing.T, path string) store.Store {
	t.Helper()
	db, err := store.OpenBolt(path)
	if err != nil {
		t.Fatal(err)
	}
	return db
}

func TestMDSInMemoryIsAMeta(t *testing.T) {
	testkit.TestMeta(t, func(t *testing.T) backend.Meta {
		return newMDS(t, store.NewMemory(), mds.Options{})
	})
}

func TestMDSOnBoltIsAMeta(t *testing.T) {
	testkit.TestMeta(t, func(t *testing.T) backend.Meta {
		return newMDS(t, openBolt(t, filepath.Join(t.TempDir(), "meta.db")), mds.Options{})
	})
}

func TestMDSOnBoltOutlivesReopening(t *testing.T) {
	paths := map[backend.Meta]string{}
	open := func(t *testing.T, path string) backend.Meta {
		m := newMDS(t, openBolt(t, path), mds.Options{})
		paths[m] = path
		return m
	}
	testkit.TestMetaReopened(t,
		func(t *testing.T) backend.Meta { return open(t, filepath.Join(t.TempDir(), "meta.db")) },
		func(t *testing.T, m backend.Meta) backend.Meta {
			if err := m.Close(); err != nil {
				t.Fatal(err)
			}
			return open(t, paths[m])
		})
}

// clock is a time.Now that stands still until it is moved.
type clock struct {
	mu  sync.Mutex
	now time.Time // guarded by mu
}

func newClock() *clock { return &clock{now: time.Unix(1_700_000_000, 0)} }

func (c *clock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.now
}

func (c *clock) advance(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.now = c.now.Add(d)
}

// quiet drops what the MDS logs.
var quiet = slog.New(slog.DiscardHandler)
