//go:build !quick

package e2e

import (
	"context"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/s3test"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// hold makes the requests for packs with that method hang, from the nth on, until release. reached waits for it.
func (u *s3User) hold(method string, nth int64) (reached, release func()) {
	var seen atomic.Int64
	arrived, released := make(chan struct{}), make(chan struct{})
	u.s3.SetFault(func(_ http.ResponseWriter, r *http.Request) bool {
		if r.Method != method || !strings.Contains(r.URL.Path, "/packs/") {
			return false
		}
		if n := seen.Add(1); n < nth {
			return false
		} else if n == nth {
			close(arrived)
		}
		select {
		case <-released:
			return false
		case <-r.Context().Done():
			return true
		}
	})
	return func() {
		u.t.Helper()
		select {
		case <-arrived:
		case <-time.After(testTimeout):
			u.t.Fatalf("%s number %d does not come", method, nth)
		}
	}, func() { close(released) }
}

// survive kills the gateway of a task at the nth request of each of its lives. moved counts the bytes of its work.
func (u *s3User) survive(command, method string, nth int64, moved *atomic.Int64, size int) {
	kills := scaled(2, 5)
	moved.Store(0)
	reached, _ := u.hold(method, nth)
	id := u.detach(command)
	for i := range kills {
		reached()
		u.signal(syscall.SIGKILL)
		u.wait()
		// Only some lives reach a checkpoint, so that the work lasts for all of them.
		reached, _ = u.hold(method, max(1, nth/int64(1+i%4)))
		if i == kills-1 {
			u.s3.SetFault(nil)
		}
		u.gateway = serveAt(u.t, u.control, nil, u.cmd.Args[4:]...)
	}
	u.do("task wait " + id)
	repeated := (int(moved.Load()) - size) / kills
	u.t.Logf("%s: %d kills, each repeats %d MiB of %d", command, kills, repeated>>20, size>>20)
	if repeated > 1<<30 {
		u.t.Fail()
	}
}

var _ = tier.Add(TestBackupAndRestoreOutliveTheirGateway, tier.Faults)

func TestBackupAndRestoreOutliveTheirGateway(t *testing.T) {
	parallelInShortForm(t)
	u, data := emptyMachine(t, s3test.Start(t)), seededRuns{}
	for i := range inForm[uint64](4, 2048) {
		data[i<<20] = 1
	}
	u.do("volume create v --size 10G")
	data.write(u.gateway, "v")
	u.survive("backup create v --to "+plainBucket, http.MethodPut, inForm[int64](2, 22), &u.s3.Received, len(data)<<20)
	u.do("backup prune " + bucketURL)
	u.do("backup verify --data " + bucketURL)
	u.survive("backup restore "+bucketURL+" v/latest w", http.MethodGet, inForm[int64](2, 90), &u.s3.Sent, len(data)<<20)
	data.check(u.gateway, "w")
	u.expectVolumes(2, 1)
	u.do("backup rm " + bucketURL + " v/latest")
	u.do("backup prune " + bucketURL)
	if len(u.packs()) > 0 {
		t.Errorf("left: %v", u.packs())
	}
}

// The first gateway wakes up when the second has done its work, and goes on where it was.
func TestGatewayThatWasTakenForDeadSpoilsNoTask(t *testing.T) {
	t.Parallel()
	c, data := clusterUp(t, "--copysets", "3"), seededRuns{0: 1}
	first := &s3User{c.serve(), s3test.Start(t)}
	first.do("volume create v --size 1G")
	data.write(first.gateway, "v")
	first.do("backup create v --to " + plainBucket)
	reached, releaseGets := first.hold(http.MethodGet, 2)
	restore := first.detach("backup restore " + bucketURL + " v/latest w")
	reached()
	first.expect(exitBusy, restore, "backup rm "+bucketURL+" v/latest")
	reached, releasePuts := first.hold(http.MethodPut, 1)
	backup := first.detach("backup create v --to s3://bucket/other --no-encryption")
	reached()
	first.standStill()
	first.s3.SetFault(nil)

	second, newer := &s3User{c.serve(), first.s3}, seededRuns{0: 2}
	second.do("task wait " + backup)
	second.do("task wait " + restore)
	data.check(second.gateway, "w")
	newer.write(second.gateway, "w")
	releaseGets()
	releasePuts()
	first.signal(syscall.SIGCONT)
	first.eventually("it keeps its tasks", func() bool { return strings.Count(first.said(), "task left") == 2 })

	newer.check(second.gateway, "w")
	second.expectVolumes(2, 2)
	second.do("backup prune s3://bucket/other")
	second.expect(0, `"backups": 1`, "backup verify --data s3://bucket/other -o json")
}

func TestTaskOutlivesCtrlCAndCanBeCancelled(t *testing.T) {
	t.Parallel()
	u := emptyMachine(t, s3test.Start(t))
	u.do("volume create v --size 1G")
	seededRuns{0: 1}.write(u.gateway, "v")
	u.do("backup target add far " + plainBucket)
	reached, _ := u.hold(http.MethodPut, 2)
	cmd := exec.Command(program, "backup", "create", "v", "--to", "far")
	cmd.Env = append(cleanEnv(), u.env()...)
	term := onTerminal(t, 120, cmd)
	reached()
	term.await(0, "%")
	term.press("\x03")
	id := mustJSON[[]api.Task](u.gateway, "task", "list")[0].ID
	term.await(0, "task cancel "+id)
	u.expect(exitBusy, id, "backup create v --to far")
	u.expect(0, "1 busy", "backup prune far")
	u.expect(0, "cancelled", "task cancel "+id)
	u.expect(exitFailure, "cancelled", "task wait "+id)
	u.expectVolumes(1, 0)
	if len(u.packs()) > 0 {
		t.Errorf("left: %v", u.packs())
	}

	u.s3.SetFault(func(w http.ResponseWriter, r *http.Request) bool {
		if r.Method == http.MethodPut {
			s3test.Refuse(w, http.StatusServiceUnavailable, "SlowDown", "slow down")
		}
		return r.Method == http.MethodPut
	})
	id = u.detach("backup create v --to far")
	u.awaitLog("slow down")
	u.s3.SetFault(nil)
	u.do("task wait " + id)

	reached, _ = u.hold(http.MethodGet, 2)
	id = u.detach("backup restore far v/latest w")
	reached()
	u.expect(exitNotFound, "", "volume info w")
	u.expect(exitBusy, "a restore is filling it", "volume export partial-restore-"+id+" "+filepath.Join(t.TempDir(), "image"))
	u.do("task cancel " + id)
	u.expectVolumes(1, 1)
}

func TestManifestThatArrivesAfterACancelHasItsData(t *testing.T) {
	t.Parallel()
	u, data := emptyMachine(t, s3test.Start(t)), seededRuns{0: 1}
	u.do("volume create v --size 1G")
	data.write(u.gateway, "v")
	arrived, proceed := make(chan struct{}), make(chan struct{})
	u.s3.SetFault(func(_ http.ResponseWriter, r *http.Request) bool {
		if r.Method == http.MethodPut && strings.Contains(r.URL.Path, "/backups/") {
			close(arrived)
			<-proceed
		}
		return false
	})
	id := u.detach("backup create v --to " + plainBucket)
	<-arrived
	u.do("task cancel " + id)
	close(proceed)
	u.eventually("the manifest does not arrive", func() bool { return strings.Contains(u.expect(0, "", "backup list "+bucketURL), "v/") })
	u.do("backup restore " + bucketURL + " v/latest w")
	data.check(u.gateway, "w")
}

func TestFullDiskEndsBackupAndRestoreCleanly(t *testing.T) {
	t.Parallel()
	small := t.TempDir()
	if err := syscall.Mount("tmpfs", small, "tmpfs", 0, "size=16m"); err != nil {
		need.Missing(t, "cannot mount: %v", err)
	}
	t.Cleanup(func() { _ = syscall.Unmount(small, syscall.MNT_DETACH) })
	u, data := emptyMachine(t, s3test.Start(t)), seededRuns{}
	for i := range uint64(17) {
		data[i<<20] = 1
	}
	u.do("volume create v --size 1G")
	data.write(u.gateway, "v")
	u.expect(exitFailure, "is full", "backup create v --to "+small)
	if left, _ := filepath.Glob(small + "/packs/*/*"); len(left) > 0 {
		t.Errorf("left: %v", left)
	}
	u.expectVolumes(1, 0)

	large := t.TempDir()
	u.do("backup create v --to " + large)
	u.gateway = serve(t, nil, "--data-dir", filepath.Join(small, "data"))
	u.expect(exitFailure, "no space", "backup restore "+large+" v/latest v")
	u.expectVolumes(0, 0)
}

func TestBackupIsNotRestoredOverNewerData(t *testing.T) {
	t.Parallel()
	u, newer := emptyMachine(t, s3test.Start(t)), seededRuns{0: 2}
	u.do("volume create v --size 1G")
	seededRuns{0: 1}.write(u.gateway, "v")
	u.do("backup create v --to " + plainBucket)
	reached, _ := u.hold(http.MethodGet, 1)
	id := u.detach("backup restore " + bucketURL + " v/latest w")
	reached()
	u.stop()
	written, proceed := context.WithCancel(t.Context())
	defer proceed()
	u.s3.SetFault(func(http.ResponseWriter, *http.Request) bool { <-written.Done(); return false })
	u.gateway = serveAt(t, u.control, nil, u.cmd.Args[4:]...)
	newer.write(u.gateway, "partial-restore-"+id)
	proceed()
	u.expect(exitFailure, "somebody else", "task wait "+id)
	newer.check(u.gateway, "partial-restore-"+id)
}

func TestHealthNamesAScheduleWhoseBackupFails(t *testing.T) {
	t.Parallel()
	u := emptyMachine(t, s3test.Start(t))
	u.do("volume create v --size 1G")
	u.do("backup target add far " + plainBucket)
	u.s3.SetFault(func(w http.ResponseWriter, r *http.Request) bool {
		if r.Method == http.MethodPut {
			s3test.Refuse(w, http.StatusForbidden, "AccessDenied", "denied")
		}
		return r.Method == http.MethodPut
	})
	u.do("volume schedule set v --to far --every 1000000h --keep-last 1")
	u.eventually("it is healthy", func() bool { return strings.Contains(u.cli("health", "-o", "json").stdout, "backups of v to far fail") })
	u.do("volume schedule rm v --to far")
	u.eventually("it stays degraded", func() bool { return u.cli("health").code == 0 })
}
