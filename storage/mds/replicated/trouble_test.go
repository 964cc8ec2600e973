package replicated_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/mds/replicated"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// TestAFullDiskIsToldBeforeItStopsAnything: the MDS has reserved space, which is still there after a start.
func TestAFullDiskIsToldBeforeItStopsAnything(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		o := newOne(t)
		if err := unix.Mount("tmpfs", o.dir, "tmpfs", 0, "size=96m"); err != nil {
			need.Missing(t, "cannot mount: %v", err)
		}
		defer unix.Unmount(o.dir, unix.MNT_DETACH)
		o.restartIn(o.dir)
		for i := range 100 {
			if err := put(t.Context(), o.store(), fmt.Sprint("zz", i), strings.Repeat("v", 1000)); err != nil {
				t.Fatal(err)
			}
		}
		ballast := filepath.Join(o.dir, "ballast")
		if err := os.WriteFile(ballast, make([]byte, 96<<20), 0o600); !errors.Is(err, unix.ENOSPC) {
			t.Fatal(err)
		}
		o.restartIn(o.dir)
		if err := o.member.Ready(t.Context()); err != nil {
			t.Fatal(err)
		}
		eventually(t, "it says so", func() bool { return strings.Contains(o.who().GetTrouble(), "full") })
		if err := os.Remove(ballast); err != nil {
			t.Fatal(err)
		}
		eventually(t, "it is well", func() bool { return o.who().GetTrouble() == "" })
	})
}

// TestADamagedFileSaysWhatHelps: other MDS and the chunkservers have newer metadata than any backup.
func TestADamagedFileSaysWhatHelps(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		for _, size := range []int64{0, 100, 5000, 12288} {
			o := startOne(t)
			o.withCopyset()
			o.stop()
			if err := os.Truncate(filepath.Join(o.dir, replicated.FileName), size); err != nil {
				t.Fatal(err)
			}
			err := o.start()
			if err == nil {
				err = o.member.Ready(t.Context())
			}
			if !strings.Contains(fmt.Sprint(err), "mds rebuild") {
				t.Errorf("cut to %d bytes: %v", size, err)
			}
		}
	})
}

// TestClientsAreToldOfAMissingMajority: to hear that no MDS answers misleads who sees one run.
func TestClientsAreToldOfAMissingMajority(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startGroup(t, 3)
		g[0].stop()
		g[1].stop()
		meta, err := remote.DialMeta([]string{g[0].address, g[2].address}, remote.MetaOptions{Dialer: virtual.Dial, CallTimeout: 500 * time.Millisecond})
		if err != nil {
			t.Fatal(err)
		}
		defer meta.Close()
		eventually(t, "it is told", func() bool { return strings.Contains(fmt.Sprint(meta.Check(t.Context())), "majority") })
	})
}

func TestOperatorsAreToldSinceWhenAndWhatHelps(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startGroup(t, 3)
		dial := func() *remote.Meta { // it knows only the one that will be left
			meta, err := remote.DialMeta([]string{g[2].address}, remote.MetaOptions{Dialer: virtual.Dial, CallTimeout: 500 * time.Millisecond})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { meta.Close() })
			return meta
		}
		g[0].stop()
		g[1].member.SetBackupTrouble("no backups")
		meta := dial()
		eventually(t, "two have a time", func() bool {
			all, _ := meta.MDS(t.Context())
			return len(all) == 3 && !slices.ContainsFunc(all, func(m backend.MDSInfo) bool { return m.Since.IsZero() != (m.Address == g[2].address) })
		})
		testkit.ExpectProblem(t, problem.Decode(g[1].who().GetProblems()).All(), problem.MetadataBackupFailing, "")
		g[1].stop()
		eventually(t, "nobody leads", func() bool { return g[2].who().GetLeader() == 0 })
		meta = dial()
		eventually(t, "it is told", func() bool { return strings.Contains(fmt.Sprint(meta.Check(t.Context())), "mds restore") })
	})
}

func TestRestoredMetadataAreAProblemUntilTheyAreAccepted(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		o := startOne(t)
		problemsWith := func(r *store.Restored) []problem.Problem {
			if err := o.store().Update(t.Context(), func(tx store.Txn) error { return store.PutRestored(tx, r) }); err != nil {
				t.Fatal(err)
			}
			return problem.Decode(o.who().GetProblems()).All()
		}
		testkit.ExpectProblem(t, problemsWith(&store.Restored{At: 1}), problem.MetadataRestored, "")
		if left := problemsWith(nil); left != nil {
			t.Errorf("afterwards: %v", left)
		}
	})
}
