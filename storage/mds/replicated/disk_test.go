package replicated_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/tier"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// hangingDisk is a disk whose syncs hang while it is told so.
type hangingDisk struct {
	disk.FS
	hang atomic.Pointer[chan struct{}] // closed when it goes on
	// While it is full, writes fail, and refused counts them.
	full    atomic.Bool
	refused atomic.Int64
	// beforeRead, unless nil, is called before each read.
	beforeRead func()
	// failsSync, unless nil, decides whether an fsync fails with EIO.
	failsSync func() bool
}

type hangingFile struct {
	disk.File
	d *hangingDisk
}

func (d *hangingDisk) wrap(f disk.File, err error) (disk.File, error) {
	if err != nil {
		return nil, err
	}
	return &hangingFile{f, d}, nil
}

func (d *hangingDisk) Open(path string) (disk.File, error)   { return d.wrap(d.FS.Open(path)) }
func (d *hangingDisk) Create(path string) (disk.File, error) { return d.wrap(d.FS.Create(path)) }

func (f *hangingFile) SyncData() error {
	if until := f.d.hang.Load(); until != nil {
		<-*until
	}
	if f.d.failsSync != nil && f.d.failsSync() {
		return syscall.EIO
	}
	return f.File.SyncData()
}

func (f *hangingFile) ReadAt(p []byte, off int64) (int, error) {
	if f.d.beforeRead != nil {
		f.d.beforeRead()
	}
	return f.File.ReadAt(p, off)
}

func (f *hangingFile) WriteAt(p []byte, off int64) (int, error) {
	if f.d.full.Load() {
		f.d.refused.Add(1)
		return 0, syscall.ENOSPC
	}
	return f.File.WriteAt(p, off)
}

func (f *hangingFile) WriteDirect(p []byte, off int64) (int, error) { return f.WriteAt(p, off) }

func TestAMemberWhoseLogWaitsForSpaceCanBeClosed(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		d := &hangingDisk{FS: disk.OS()}
		o := newOne(t)
		o.fs = d
		if err := o.start(); err != nil {
			t.Fatal(err)
		}
		db := o.store()
		if err := put(t.Context(), db, "a", "1"); err != nil {
			t.Fatal(err)
		}
		d.full.Store(true)
		answer := make(chan error, 1)
		go func() { answer <- put(t.Context(), db, "b", "2") }()
		eventually(t, "the log waits", func() bool { return d.refused.Load() > 1 })
		o.stop()
		if <-answer == nil {
			t.Error("a change was acknowledged that is in no log")
		}
		if err := o.failure(); !errors.Is(err, backend.ErrNoSpace) || strings.Contains(err.Error(), "mds remove") {
			t.Errorf("it says %v, want that the disk is full, and no advice to replace it", err)
		}
		d.full.Store(false)
		if err := o.start(); err != nil {
			t.Fatal(err)
		}
		if got := get(t, o.store(), "a"); got != "1" {
			t.Errorf("after a restart, a is %q", got)
		}
	})
}

var _ = tier.Add(TestALeaderWhoseDiskHangsHandsOver, tier.Faults)

// TestALeaderWhoseDiskHangsHandsOver has clients change records meanwhile.
func TestALeaderWhoseDiskHangsHandsOver(t *testing.T) {
	tier.SkipQuick(t)
	long := tier.LongFaults()
	trials := 1
	if long {
		trials = 20
	}
	var g group
	var addresses []string
	for i := range 3 {
		o := newOne(t)
		o.fs = &hangingDisk{FS: disk.OS()}
		if err := o.start(addresses...); err != nil {
			t.Fatal(err)
		}
		if i == 0 {
			o.store()
		}
		g, addresses = append(g, o), append(addresses, o.address)
	}
	eventually(t, "all have a vote", func() bool { return g[0].voters() == 3 })
	meta, err := remote.DialMeta(addresses, remote.MetaOptions{Dialer: virtual.Dial})
	if err != nil {
		t.Fatal(err)
	}
	defer meta.Close()
	var version uint64
	change := func() time.Duration {
		t.Helper()
		begun := time.Now()
		next, err := meta.PutRecord(context.Background(), "r", []byte("x"), version)
		if err != nil {
			t.Fatal(err)
		}
		version = next
		return time.Since(begun)
	}
	var waits []time.Duration
	for range trials {
		change()
		old := g.leader()
		until := make(chan struct{})
		old.fs.(*hangingDisk).hang.Store(&until)
		slowest := time.Duration(0)
		for range 20 {
			slowest = max(slowest, change())
		}
		if who := old.who(); !strings.Contains(who.GetTrouble(), "hangs") {
			t.Errorf("it says %q, want that its disk hangs", who.GetTrouble())
		}
		testkit.ExpectProblem(t, problem.Decode(old.who().GetProblems()).All(), problem.DiskHung, "")
		old.fs.(*hangingDisk).hang.Store(nil)
		close(until)
		waits = append(waits, slowest)
		eventually(t, "its disk is well", func() bool { return old.who().GetTrouble() == "" })
	}
	slices.Sort(waits)
	t.Logf("longest wait of a client: p50 %v, max %v", waits[len(waits)/2], waits[len(waits)-1])
	if long && waits[len(waits)-1] > 3*time.Second {
		t.Errorf("want 3 s at most")
	}
}

func TestANewLeaderWhoseDiskHangsInAReadHandsOver(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startGroup(t, 3)
		if err := put(t.Context(), g.leader().store(), "a", "1"); err != nil {
			t.Fatal(err)
		}
		var started atomic.Bool
		var hung atomic.Pointer[one]
		for _, o := range g {
			o.stop()
		}
		for _, o := range g {
			o.fs = &hangingDisk{FS: disk.OS(), beforeRead: func() { // the first one to read is the leader
				if started.Load() && (hung.CompareAndSwap(nil, o) || hung.Load() == o) {
					<-t.Context().Done()
				}
			}}
			if err := o.start(); err != nil {
				t.Fatal(err)
			}
		}
		started.Store(true)
		if got := get(t, g.leader().store(), "a"); got != "1" || hung.Load() == nil {
			t.Errorf("a is %q, and a disk hangs: %v", got, hung.Load() != nil)
		}
	})
}
