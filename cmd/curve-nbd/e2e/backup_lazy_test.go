package e2e

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/testkit/s3test"
)

// holdRestores makes the large gets of tasks hang until release, and lets those of clients through.
func (u *s3User) holdRestores() (release func()) {
	released := make(chan struct{})
	u.s3.SetFault(func(_ http.ResponseWriter, r *http.Request) bool {
		var from, to int64
		_, _ = fmt.Sscanf(r.Header.Get("Range"), "bytes=%d-%d", &from, &to)
		if !strings.Contains(r.URL.Path, "/packs/") || to-from < 200<<10 {
			return false
		}
		select {
		case <-released:
			return false
		case <-r.Context().Done():
			return true
		}
	})
	return func() { close(released) }
}

// backUpRuns returns what a new backup v/latest has: data in several regions and segments.
func (u *s3User) backUpRuns(place string) seededRuns {
	data := seededRuns{0: 1, 1 << 20: 1, 2 << 20: 0, 300 << 20: 1, 1 << 30: 1, 5 << 30: 1, 7 << 30: 0}
	u.do("volume create v --size 10G")
	data.write(u.gateway, "v")
	u.do("backup create v --to " + strings.Replace(place, bucketURL, plainBucket, 1))
	return data
}

func (u *s3User) restart() {
	u.signal(syscall.SIGKILL)
	u.wait()
	u.gateway = serveAt(u.t, u.control, nil, u.cmd.Args[4:]...)
}

func (u *s3User) isRestoring(volume string) bool {
	return mustJSON[api.Volume](u.gateway, "volume", "info", volume).Restoring
}

// scribble changes a volume at any byte, and model likewise. After each change it compares a part.
func (g *gateway) scribble(volume string, model []byte, rng *rand.Rand) {
	conn, ctx := g.open(volume), g.t.Context()
	defer conn.Close()
	pick := func() (off, n int) {
		off = rng.IntN(len(model))
		return off, 1 + rng.IntN(min(len(model)-off, 1<<rng.IntN(17)))
	}
	for range 30 {
		off, n := pick()
		part, err := model[off:off+n], error(nil)
		clear(part)
		if rng.IntN(3) == 0 {
			err = conn.WriteZeroes(ctx, uint64(off), uint64(n), 0)
		} else {
			copy(part, seededRun(0, byte(1+rng.IntN(255))))
			err = conn.Write(ctx, part, uint64(off), 0)
		}
		must(g.t, err)
		off, n = pick()
		g.wantBytes(conn, model[off:off+n], off)
	}
}

func (g *gateway) wantBytes(conn *client.Conn, want []byte, off int) {
	g.t.Helper()
	got := make([]byte, len(want))
	if err := conn.Read(g.t.Context(), got, uint64(off), 0); err != nil || !bytes.Equal(got, want) {
		g.t.Fatalf("other data in %d bytes at %d (%v)", len(want), off, err)
	}
}

func TestVolumeIsUsedWhileItIsRestored(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]func(*testing.T) *gateway{
		"one machine": func(t *testing.T) *gateway { return emptyMachine(t, nil).gateway },
		"cluster":     func(t *testing.T) *gateway { return clusterUp(t, "--copysets", "3").serve("--owner", "gateway") },
	} {
		t.Run(name, func(t *testing.T) {
			old, key, rng := emptyMachine(t, s3test.Start(t)), keyFlag(t, backupKey), rand.New(rand.NewPCG(1, 2))
			const size = 7<<20 + 1001
			runs, model := firstMiBs(4, 1), make([]byte, size)
			old.do(fmt.Sprint("volume create v --chunk-size 1M --segment-size 2M --size ", size))
			runs.write(old.gateway, "v")
			for off, seed := range runs {
				copy(model[off:], seededRun(off, seed))
			}
			model[size-1] = 7
			must(t, old.open("v").Write(t.Context(), model[size-1:], size-1, 0))
			old.do("backup create v --to " + bucketURL + cmp.Or(key, " --no-encryption"))

			u := &s3User{start(t), old.s3}
			release := u.holdRestores()
			id := u.detach("backup restore --lazy " + bucketURL + " v/latest w" + key)
			u.scribble("w", model, rng)
			u.restart()
			u.scribble("w", model, rng)
			u.expect(exitBusy, "restore", "volume snapshot create w@early")
			u.expect(exitBusy, "reads from this backup", "backup rm "+bucketURL+" v/latest"+key)
			u.expect(0, "Still reads from backup", "volume info w")

			release()
			u.scribble("w", model, rng)
			u.expect(0, "v/", "task wait "+id+" -o json")
			u.do("backup rm " + bucketURL + " v/latest" + key)
			u.do("backup prune --all-clusters " + bucketURL + key)
			u.do("volume snapshot create w@late")
			u.restart()
			for _, volume := range []string{"w", "w@late"} {
				u.wantBytes(u.open(volume), model, 0)
			}
		})
	}
}

func TestOnlyReadsOfWhatIsMissingWaitForTheBackup(t *testing.T) {
	t.Parallel()
	u := emptyMachine(t, s3test.Start(t))
	data := u.backUpRuns(bucketURL)
	u.holdRestores()
	u.do("task cancel " + u.detach("backup restore --lazy "+bucketURL+" v/latest w"))
	conn := u.open("w")
	u.wantBytes(conn, seededRun(0, 1), 0)
	u.eventually("what was read is not kept", func() bool { return u.allocated("w") >= 1<<20 })

	u.s3.SetFault(func(w http.ResponseWriter, _ *http.Request) bool {
		s3test.Refuse(w, http.StatusForbidden, "ExpiredToken", "expired")
		return true
	})
	u.restart()
	conn = u.open("w")
	waiting, read := make([]byte, 1<<20), make(chan error, 1)
	go func() { read <- conn.Read(t.Context(), waiting, 1<<30, 0) }()
	u.awaitLog("reads wait for a backup")
	u.expect(exitDegraded, "reads of w wait for the backup", "health")
	own := seededRuns{0: 1, 300 << 20: 2}
	seededRuns{300 << 20: 2}.write(u.gateway, "w")
	own.check(u.gateway, "w")
	maps.Copy(data, own)

	u.s3.SetFault(nil)
	if err := <-read; err != nil || !bytes.Equal(waiting, seededRun(1<<30, 1)) {
		t.Fatalf("the read that waited has other data (%v)", err)
	}
	u.expect(exitUsage, "backup restore --lazy", "volume flatten w")
	u.do("task wait " + u.detach("backup restore --lazy "+bucketURL+" v/latest w"))
	data.check(u.gateway, "w")
	u.expect(exitExists, "new name", "backup restore --lazy "+bucketURL+" v/latest w")
}

func TestLazyRestoreGoesOnFromAnotherPlace(t *testing.T) {
	t.Parallel()
	u := emptyMachine(t, s3test.Start(t))
	data := u.backUpRuns(bucketURL)
	u.holdRestores()
	u.do("task cancel " + u.detach("backup restore --lazy "+bucketURL+" v/latest w"))
	conn := u.open("w")
	u.wantBytes(conn, seededRun(0, 1), 0)
	u.do("backup create v --to " + plainBucket)
	first := mustJSON[api.Volume](u.gateway, "volume", "info", "w").Source
	u.expect(exitExists, first, "backup restore --lazy "+bucketURL+" v/latest w")

	moved := filepath.Join(t.TempDir(), "moved")
	must(t, os.Rename(filepath.Join(u.s3.Dir, "prefix"), moved))
	waiting, read := make([]byte, 1<<20), make(chan error, 1)
	go func() { read <- conn.Read(t.Context(), waiting, 5<<30, 0) }()
	u.awaitLog("reads wait for a backup")
	u.do("task wait " + u.detach("backup restore --lazy "+moved+" "+first+" w"))
	if err := <-read; err != nil || !bytes.Equal(waiting, seededRun(5<<30, 1)) {
		t.Fatalf("the read that waited has other data (%v)", err)
	}
	data.check(u.gateway, "w")
}

// damageBackupOf changes the first byte of some data in the packs.
func (u *s3User) damageBackupOf(data []byte) {
	for _, pack := range u.packs() {
		content, _ := os.ReadFile(pack)
		if at := bytes.Index(content, data[:64]); at >= 0 {
			content[at] ^= 1
			must(u.t, os.WriteFile(pack, content, 0o600))
		}
	}
}

func TestDamageInABackupIsAProblemUntilItIsMended(t *testing.T) {
	t.Parallel()
	u := emptyMachine(t, s3test.Start(t))
	u.backUpRuns(bucketURL)
	u.damageBackupOf(seededRun(1<<30, 1))
	u.expect(exitFailure, "--skip-damaged", "task wait "+u.detach("backup restore --lazy "+bucketURL+" v/latest w"))
	u.awaitHealth("the lazy restore of w has failed")
	u.do("backup abandon w --yes")
	u.awaitHealth("")

	u.expect(exitFailure, "damaged", "backup verify --data "+bucketURL+" v/latest")
	u.awaitHealth("1 of 1 backups are damaged")
	u.do("backup rm " + bucketURL + " v/latest")
	u.do("backup create v --to " + plainBucket)
	u.do("backup verify " + bucketURL)
	u.awaitHealth("")
}

func TestDamagedBackupStaysAProblemWhenANewerOneIsIntact(t *testing.T) {
	t.Parallel()
	u := emptyMachine(t, s3test.Start(t))
	u.backUpRuns(bucketURL)
	u.damageBackupOf(seededRun(1<<30, 1))
	u.expect(exitFailure, "damaged", "backup verify --data "+bucketURL+" v/latest")
	damaged := regexp.MustCompile(`v/\S+`).FindString(u.expect(0, "", "backup list "+bucketURL))
	u.do("backup create v --to " + plainBucket)
	u.do("backup verify --data " + bucketURL + " v/latest")

	// Once health shows this later failure, it has seen the second verification too.
	u.expect(exitFailure, "--skip-damaged", "task wait "+u.detach("backup restore --lazy "+bucketURL+" "+damaged+" w"))
	u.awaitHealth("the lazy restore of w has failed")
	if said := u.cli("health").stdout; !strings.Contains(said, "1 of 1 backups are damaged") {
		t.Error(said)
	}
}

func TestBackupAfterAFailedRestoreIsWhole(t *testing.T) {
	t.Parallel()
	u := emptyMachine(t, s3test.Start(t))
	data := u.backUpRuns(bucketURL)
	u.damageBackupOf(seededRun(1<<30, 1))
	u.expect(exitFailure, "--skip-damaged", "backup restore "+bucketURL+" v/latest w")
	u.do("backup create v --to " + plainBucket)
	u.do("backup restore " + bucketURL + " v/latest w")
	data.check(u.gateway, "w")
}

func TestDamagedBackupFailsReadsUntilItIsSkipped(t *testing.T) {
	t.Parallel()
	u := emptyMachine(t, s3test.Start(t))
	data := u.backUpRuns(bucketURL)
	const frame = 128 << 10
	u.damageBackupOf(seededRun(1<<30, 1))
	u.expect(exitFailure, "--skip-damaged", "task wait "+u.detach("backup restore --lazy "+bucketURL+" v/latest w"))
	conn, rest := u.open("w"), seededRun(1<<30, 1)[frame:]
	if err := conn.Read(t.Context(), make([]byte, 4096), 1<<30, 0); err == nil || !u.isRestoring("w") {
		t.Fatal("the damage is not noticed")
	}
	u.wantBytes(conn, rest, 1<<30+frame)

	u.expect(exitDegraded, "zeros in place of", "task wait "+u.detach("backup restore --lazy --skip-damaged "+bucketURL+" v/latest w"))
	u.wantBytes(conn, append(make([]byte, frame), rest...), 1<<30)
	delete(data, 1<<30)
	data.check(u.gateway, "w")
}

func TestVolumeOutlivesTheBackupThatItReadsFrom(t *testing.T) {
	t.Parallel()
	u := emptyMachine(t, s3test.Start(t))
	u.backUpRuns(bucketURL)
	u.holdRestores()
	id := u.detach("backup restore --lazy " + bucketURL + " v/latest w")
	u.expect(exitUsage, "--yes", "backup abandon w")
	u.expect(exitBusy, id, "backup abandon w --yes")
	u.do("task cancel " + id)
	seededRuns{1 << 20: 2}.write(u.gateway, "w")
	must(t, os.RemoveAll(filepath.Join(u.s3.Dir, "prefix")))
	conn := u.open("w")
	u.expect(exitBusy, "open", "backup abandon w --yes")
	conn.Close()
	u.awaitNoExports()
	u.do("backup abandon w --yes")
	seededRuns{0: 0, 1 << 20: 2, 1 << 30: 0}.check(u.gateway, "w")
	u.do("volume snapshot create w@rest")
	u.expect(exitUsage, "does not read from a backup", "backup abandon w --yes")
}

func TestClientsThatComeAndGoDoNotSetARestoreBack(t *testing.T) {
	t.Parallel()
	u := emptyMachine(t, s3test.Start(t))
	data := u.backUpRuns(bucketURL)
	arrived, proceed := make(chan struct{}), make(chan struct{})
	u.s3.SetFault(func(_ http.ResponseWriter, r *http.Request) bool {
		if strings.Contains(r.URL.Path, "/packs/") {
			arrived <- struct{}{}
			<-proceed
		}
		return false
	})
	id := u.detach("backup restore --lazy " + bucketURL + " v/latest w")
	for range 2 * 4 { // an index and a span for each region
		<-arrived
		u.open("w").Close()
		proceed <- struct{}{}
	}
	u.s3.SetFault(nil)
	u.do("task wait " + id)
	if strings.Contains(u.said(), "tried again") {
		t.Error("the task has begun again")
	}
	data.check(u.gateway, "w")
}

func TestBackupIsNotRestoredLazilyWhileItIsRemoved(t *testing.T) {
	t.Parallel()
	u := emptyMachine(t, s3test.Start(t))
	u.backUpRuns(bucketURL)
	var late outcome
	u.s3.SetFault(func(_ http.ResponseWriter, r *http.Request) bool {
		if r.Method == http.MethodDelete {
			late = cli(t, u.env(), "backup", "restore", "--lazy", bucketURL, "v/latest", "w")
		}
		return false
	})
	u.do("backup rm " + bucketURL + " v/latest")
	if late.code != exitBusy {
		t.Errorf("exit code %d: %s", late.code, late.stderr)
	}
}

func TestBackupStaysForAVolumeInTheRecycleBin(t *testing.T) {
	t.Parallel()
	u := emptyMachine(t, s3test.Start(t))
	data := u.backUpRuns(bucketURL)
	u.holdRestores()
	u.detach("backup restore --lazy " + bucketURL + " v/latest w")
	u.do("volume rm w")
	u.expect(exitBusy, "recycled volume w", "backup rm "+bucketURL+" v/latest")
	u.do("volume recover w")
	data.check(u.gateway, "w")
	u.eventually("it stays open", func() bool { return u.cli("volume", "rm", "w", "--purge").code == 0 })
	u.do("backup rm " + bucketURL + " v/latest")
}

func TestClientOfALazyRestoreIsNotLoggedAsATakeover(t *testing.T) {
	t.Parallel()
	u := &s3User{clusterUp(t, "--copysets", "3").serve(), s3test.Start(t)}
	data := u.backUpRuns(bucketURL)
	release := u.holdRestores()
	id := u.detach("backup restore --lazy " + bucketURL + " v/latest w")
	u.eventually("the task does not open the volume", func() bool { return mustJSON[api.Volume](u.gateway, "volume", "info", "w").Owner != "" })
	conn := u.open("w")
	data[5<<30] = 2
	must(t, conn.Write(t.Context(), seededRun(5<<30, 2), 5<<30, 0))

	release()
	u.do("task wait " + id)
	data.check(u.gateway, "w")
	if log := u.said(); strings.Contains(log, "taken the volume over") {
		t.Errorf("the only gateway reports a takeover:\n%s", log)
	}
}

func TestLazyRestoreFollowsItsVolumeToAnotherGateway(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--copysets", "3")
	first := &s3User{c.serve(), s3test.Start(t)}
	data, second := first.backUpRuns(bucketURL), c.serve()
	release := first.holdRestores()
	id := first.detach("backup restore --lazy " + bucketURL + " v/latest w")
	conn := second.open("w")
	data[5<<30] = 2
	must(t, conn.Write(t.Context(), seededRun(5<<30, 2), 5<<30, 0))
	follower := c.serve("--read-only").open("w")
	first.wantBytes(follower, seededRun(1<<30, 1), 1<<30)

	release()
	first.do("task wait " + id)
	first.do("backup rm " + bucketURL + " v/latest")
	first.do("backup prune " + bucketURL)
	for off, seed := range data {
		first.wantBytes(conn, seededRun(off, seed), int(off))
		first.wantBytes(follower, seededRun(off, seed), int(off))
	}
}
