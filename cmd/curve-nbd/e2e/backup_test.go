package e2e

import (
	"bytes"
	"encoding/json"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/testkit/s3test"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

const (
	bucketURL = "s3://bucket/prefix"
	// plainBucket is for a command that makes the place.
	plainBucket = bucketURL + " --no-encryption"
	backupKey   = "5ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2"
)

// seededRuns is what a volume holds: for each offset, the seed of a MiB that does not compress. 0 is zeros.
type seededRuns map[uint64]byte

func seededRun(off uint64, seed byte) []byte {
	data := make([]byte, 1<<20)
	if seed != 0 {
		_, _ = rand.NewChaCha8([32]byte{seed, byte(off >> 20), byte(off >> 28)}).Read(data)
	}
	return data
}

func (runs seededRuns) write(g *gateway, volume string) {
	g.t.Helper()
	conn := g.open(volume)
	defer conn.Close()
	for off, seed := range runs {
		var err error
		if seed == 0 {
			err = conn.Trim(g.t.Context(), off, 1<<20, 0)
		} else {
			err = conn.Write(g.t.Context(), seededRun(off, seed), off, 0)
		}
		must(g.t, err)
	}
}

func (runs seededRuns) check(g *gateway, volume string) {
	g.t.Helper()
	conn, got := g.open(volume), make([]byte, 1<<20)
	defer conn.Close()
	for off, seed := range runs {
		if err := conn.Read(g.t.Context(), got, off, 0); err != nil || !bytes.Equal(got, seededRun(off, seed)) {
			g.t.Fatalf("%s has other data at %d (%v)", volume, off, err)
		}
	}
}

// s3User types commands with the credentials in the environment.
type s3User struct {
	*gateway
	s3 *s3test.Server
}

func emptyMachine(t *testing.T, s3 *s3test.Server) *s3User {
	return &s3User{serve(t, nil, "--data-dir", filepath.Join(t.TempDir(), "data"), "--log-level", "debug"), s3}
}

func (u *s3User) env() []string {
	return append(u.s3.Env(), "CURVE_CONTROL="+u.control, "CURVE_CONTROL_TIMEOUT="+testTimeout.String())
}

// expect runs a command, and checks its exit code, a part of what it says, and that no secret gets out.
func (u *s3User) expect(code int, part, command string) string {
	u.t.Helper()
	o := cli(u.t, u.env(), strings.Fields(command)...)
	if o.code != code || !strings.Contains(o.stdout+o.stderr, part) {
		u.t.Fatalf("%s: exit code %d, want %d and %q:\n%s%s", command, o.code, code, part, o.stdout, o.stderr)
	}
	if all := o.stdout + o.stderr + u.said(); strings.Contains(all, s3test.SecretKey) || strings.Contains(all, backupKey) {
		u.t.Fatalf("%s shows a secret:\n%s", command, all)
	}
	return o.stdout
}

func (u *s3User) do(command string) { u.t.Helper(); u.expect(0, "", command) }

// detach returns the task of a command.
func (u *s3User) detach(command string) string {
	u.t.Helper()
	var started api.Task
	must(u.t, json.Unmarshal([]byte(u.expect(0, "", command+" --detach -o json")), &started))
	return started.ID
}

func (u *s3User) packs() []string {
	files, _ := filepath.Glob(u.s3.Dir + "/prefix/packs/*/*")
	return files
}

func (u *s3User) expectVolumes(volumes, snapshots int) {
	u.t.Helper()
	v, s := mustJSON[[]volumeJSON](u.gateway, "volume", "list"), mustJSON[[]volumeJSON](u.gateway, "volume", "snapshot", "list")
	if len(v) != volumes || len(s) != snapshots {
		u.t.Errorf("want %d volumes and %d snapshots: %+v, %+v", volumes, snapshots, v, s)
	}
}

func keyFlag(t *testing.T, key string) string {
	file := filepath.Join(t.TempDir(), "key")
	must(t, os.WriteFile(file, []byte(key+"\n"), 0o600))
	return " --key-file " + file
}

var _ = tier.Add(TestBackupSendsOnlyChanges, tier.Faults)

func TestBackupSendsOnlyChanges(t *testing.T) {
	parallelInShortForm(t)
	u := emptyMachine(t, s3test.Start(t))
	u.do("volume create pg-data --size 1T")
	data, changes := seededRuns{}, seededRuns{}
	for i := range inForm[uint64](20, 1000) {
		off := i/10*10<<30 + i%10<<20 + 4096
		data[off] = 1
		if i%100 == 5 {
			changes[off] = 2
		}
	}
	data.write(u.gateway, "pg-data")
	u.do("volume snapshot create pg-data@monday")
	u.do("backup create pg-data@monday --to " + plainBucket)

	u.s3.Puts.Store(0)
	began := time.Now()
	u.do("backup create pg-data --to " + plainBucket)
	if u.s3.Puts.Load() != 1 {
		t.Errorf("%d objects for an unchanged volume", u.s3.Puts.Load())
	}
	t.Logf("an unchanged volume takes %v", time.Since(began))

	changes.write(u.gateway, "pg-data")
	maps.Copy(data, changes)
	u.s3.Received.Store(0)
	u.do("backup create pg-data --to " + plainBucket)
	ratio := float64(u.s3.Received.Load()) / float64(len(changes)<<20)
	t.Logf("sent %.3f times what has changed", ratio)
	if ratio > 1.3 {
		t.Fail()
	}
	u.expectVolumes(1, 2)

	u.do("backup rm " + bucketURL + " pg-data/monday")
	u.do("backup prune " + bucketURL)
	u.do("backup restore " + bucketURL + " pg-data/latest pg-data-2")
	data.check(u.gateway, "pg-data-2")
	dir := t.TempDir()
	u.do("backup create pg-data --to " + dir)
	u.do("backup restore " + dir + " pg-data/latest pg-data-3")
	data.check(u.gateway, "pg-data-3")
}

func TestBackupOutlivesItsCluster(t *testing.T) {
	t.Parallel()
	s3, key := s3test.Start(t), keyFlag(t, backupKey)
	monday := seededRuns{0: 1, 16<<20 - 512: 1, 2 << 30: 0, 5 << 30: 0}
	latest := seededRuns{0: 0, 16<<20 - 512: 2, 2 << 30: 2, 5 << 30: 2}
	t.Run("the old cluster", func(t *testing.T) {
		u := &s3User{clusterUp(t, "--copysets", "3").serve(), s3}
		u.do("volume create db/pg --size 6G --stripe-unit 64K --stripe-count 4")
		monday.write(u.gateway, "db/pg")
		u.do("volume snapshot create db/pg@monday")
		u.do("backup target add offsite " + bucketURL + key)
		latest.write(u.gateway, "db/pg")
		u.do("backup create db/pg --to offsite")
		u.do("backup create db/pg@monday --to offsite") // builds on the newer one
	})
	machine := emptyMachine(t, s3)
	machine.expect(exitFailure, "give --key-file", "backup list "+bucketURL)
	machine.expect(exitFailure, "wrong key", "backup list "+bucketURL+keyFlag(t, strings.Repeat("0", 64)))
	machine.expect(0, "1 of other clusters", "backup prune "+bucketURL+key)
	for _, u := range []*s3User{machine, {clusterUp(t, "--copysets", "3").serve(), s3}} {
		for name, want := range map[string]seededRuns{"monday": monday, "latest": latest} {
			u.do("backup restore " + bucketURL + " db/pg/" + name + " " + name + key)
			want.check(u.gateway, name)
		}
	}
}

func TestBackupOfACloneIsComplete(t *testing.T) {
	t.Parallel()
	u := emptyMachine(t, s3test.Start(t))
	u.do("volume create image --size 4G")
	seededRuns{0: 1, 1 << 30: 1, 2 << 30: 1}.write(u.gateway, "image")
	u.do("volume clone image vm")
	u.do("backup create vm --to " + plainBucket)
	seededRuns{0: 2, 1 << 30: 0}.write(u.gateway, "vm")
	u.do("backup create vm --to " + plainBucket)
	u.do("backup restore " + bucketURL + " vm/latest back")
	seededRuns{0: 2, 1 << 30: 0, 2 << 30: 1}.check(u.gateway, "back")
}

func TestBackupMistakesAndDamage(t *testing.T) {
	t.Parallel()
	u, data := emptyMachine(t, s3test.Start(t)), seededRuns{0: 1}
	u.do("volume create v --size 1G")
	data.write(u.gateway, "v")
	u.expect(exitNotFound, "no backups", "backup list "+bucketURL)
	u.do("backup target add far " + plainBucket)
	u.do("backup create v --to far")

	u.expect(exitUsage, "give --to", "backup create v")
	u.expect(exitNotFound, "./near", "backup create v --to near")
	u.expect(exitNotFound, "never", "backup create v@never --to far")
	u.expect(exitUsage, "without credentials", "backup list s3://me:"+s3test.SecretKey+"@bucket")
	u.expect(exitUsage, "no such file", "backup list "+bucketURL+" --key-file "+backupKey)
	u.expect(exitFailure, "not encrypted", "backup create v --to "+bucketURL+keyFlag(t, backupKey))
	u.expect(exitExists, "is the backup target far", "backup target add twin "+bucketURL)
	u.expect(exitExists, "remove it first", "backup target add far s3://bucket/other")
	u.expect(exitExists, "new name", "backup restore far v/latest v")
	u.expect(exitUsage, "", "backup restore far v/latest a*b")
	u.expect(exitNotFound, "backup list", "backup restore far w/latest w")
	u.s3.Skew.Store(int64(20 * time.Minute))
	u.expect(exitFailure, "clocks", "backup create v --to far")
	u.s3.Skew.Store(0)

	pack, err := os.ReadFile(u.packs()[0])
	if err == nil {
		pack[200_000]++
		err = os.WriteFile(u.packs()[0], pack, 0o600)
	}
	must(t, err)
	u.expect(exitFailure, "131072+131072", "backup verify far --data")
	u.expect(exitFailure, "--skip-damaged", "backup restore far v/latest w")
	u.s3.SetFault(func(w http.ResponseWriter, r *http.Request) bool {
		if r.Method == http.MethodPut {
			s3test.Refuse(w, http.StatusInsufficientStorage, "StorageFull", "")
		}
		return r.Method == http.MethodPut
	})
	u.expect(exitFailure, "bucket is full", "backup create v --to far")
	u.s3.SetFault(nil)
	u.expectVolumes(1, 1)
	u.expect(exitDegraded, "131072 bytes at 131072", "backup restore far v/latest most --skip-damaged")
	u.expect(exitDegraded, "has zeros", "task wait "+u.detach("backup restore far v/latest later --skip-damaged"))
	u.do("backup create v --to far")
	u.do("backup restore far v/latest w")
	data.check(u.gateway, "w")
	u.expect(0, "added_bytes", "task list -o yaml")
}

var _ = tier.Add(TestSchedulesRemoveOnlyTheirOwn, tier.Faults)

func TestSchedulesRemoveOnlyTheirOwn(t *testing.T) {
	t.Parallel()
	u := emptyMachine(t, s3test.Start(t))
	u.do("volume create v --size 1G")
	u.do("backup target add far " + plainBucket)
	u.do("volume snapshot create v@auto-20200101-000000")
	u.do("backup create v --to far")
	const rarely = " --every 1000000h --keep-last 1" // only the first turn happens
	u.expect(exitUsage, "what to keep", "volume schedule set v --every 1h")
	u.expect(exitNotFound, "no backup target", "volume schedule set v --to near"+rarely)
	for seed := range byte(2) {
		seededRuns{0: seed + 1}.write(u.gateway, "v")
		u.do("volume schedule set v --to far" + rarely)
		var started string
		u.eventually("the schedule starts no task", func() bool {
			started = mustJSON[[]api.Schedule](u.gateway, "volume", "schedule", "list")[0].Task
			return started != ""
		})
		u.do("task wait " + started)
		u.expect(exitBusy, "a schedule uses it", "backup target rm far")
		u.do("volume schedule rm v --to far")
	}
	if left := mustJSON[[]api.Backup](u.gateway, "backup", "list", "far"); len(left) != 2 || left[0].DataBytes != 0 || len(u.packs()) != 1 {
		t.Errorf("left: %+v, %v", left, u.packs())
	}
	u.do("volume schedule set v" + rarely)
	u.eventually("no snapshot is made", func() bool { return strings.Count(u.must("volume", "snapshot", "list"), "auto-") == 2 })
	u.do("volume schedule rm v")
	time.Sleep(time.Second) // the next snapshot needs another name
	u.do("volume schedule set v" + rarely)
	u.eventually("the schedule's first snapshot stays", func() bool { return strings.Contains(u.must("events", "volume snapshot rm"), "expired") })
	u.expect(0, "auto-2020", "volume snapshot list")
	u.expectVolumes(1, 3)
}
