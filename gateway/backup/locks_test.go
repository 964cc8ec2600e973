package backup

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/backup/objects"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/s3test"
)

const (
	day       = 24 * time.Hour
	frameSize = 128 << 10
)

// lockRig backs up the volume v to the target far, whose bucket locks for 28 days. The server's clock is years behind
// the gateway's.
type lockRig struct {
	*Service
	t  *testing.T
	s3 *s3test.Locked
	// frames is how many were written, one for each backup. Frame n is filled with n+1.
	frames int
}

var far = Target{Name: "far"}

func newLockRig(t *testing.T) *lockRig {
	t.Parallel()
	log := slog.New(slog.DiscardHandler)
	b, err := embedded.Open(t.TempDir(), embedded.Options{Log: log})
	succeed(t, err)
	gw := gateway.New(b.Meta(), b.Chunks(), gateway.Options{Backup: NewReaders(b.Meta(), log).Open, Logger: log})
	tasks := task.New(b.Meta(), task.Options{Owner: "a", Logger: log})
	r := &lockRig{Service: New(gw, b.Meta(), tasks, log), t: t, s3: s3test.StartLocked(t, time.Date(2020, 1, 7, 0, 0, 0, 0, time.UTC), 28)}
	var serving sync.WaitGroup
	serving.Go(func() { tasks.Serve(t.Context()) })
	t.Cleanup(func() {
		serving.Wait()
		succeed(t, errors.Join(gw.Close(context.Background()), b.Close()))
	})
	succeed(t, r.AddTarget(t.Context(), Target{Name: far.Name, Key: bytes.Repeat([]byte{1}, 32), Location: objects.Location{
		URL: "s3://bucket/p", Endpoint: r.s3.URL, Region: "here", AccessKey: s3test.AccessKey, SecretKey: s3test.SecretKey,
	}}))
	_, err = gw.CreateVolume(t.Context(), backend.VolumeSpec{Name: "v", Size: 1 << 30})
	succeed(t, err)
	return r
}

// await returns the task when it has ended, and why it has failed or was not started.
func (r *lockRig) await(t task.Task, err error) (task.Task, error) {
	if err == nil {
		t, err = r.tasks.Wait(r.t.Context(), t.ID, time.Minute)
	}
	if err == nil && t.State != task.Done {
		err = task.ErrorOf(t.Error+t.Trouble, t.Cause)
	}
	return t, err
}

func frameOf(n int) []byte { return bytes.Repeat([]byte{byte(n + 1)}, frameSize) }

// backUp writes another frame, and makes a backup, which needs the packs of all earlier ones.
func (r *lockRig) backUp() (made api.Backup, warning string) {
	r.t.Helper()
	h, err := r.gw.Open(r.t.Context(), "v")
	succeed(r.t, err)
	succeed(r.t, h.Write(r.t.Context(), frameOf(r.frames), int64(r.frames)*frameSize))
	h.Release()
	r.frames++
	time.Sleep(time.Millisecond) // snapshots are named by the millisecond
	done, err := r.await(r.Create(r.t.Context(), "v", far))
	succeed(r.t, err)
	succeed(r.t, json.Unmarshal(done.Result, &made))
	return made, done.Trouble
}

func (r *lockRig) restore(from Target, name string, lazy bool) error {
	_, err := r.await(r.RestoreWith(r.t.Context(), from, "v/latest", name, RestoreOptions{Lazy: lazy}))
	if err != nil {
		return err
	}
	h, err := r.gw.Open(r.t.Context(), name)
	succeed(r.t, err)
	defer h.Release()
	for n := range r.frames {
		got := make([]byte, frameSize)
		if err := h.Read(r.t.Context(), got, int64(n)*frameSize); err != nil || !bytes.Equal(got, frameOf(n)) {
			return fmt.Errorf("frame %d has other data: %v", n, err)
		}
	}
	return nil
}

// advised returns the target as of the time that a text advises.
func (r *lockRig) advised(text any) Target {
	r.t.Helper()
	_, rest, found := strings.Cut(fmt.Sprint(text), "with --as-of ")
	if !found {
		r.t.Fatalf("no advice in %q", text)
	}
	return Target{Name: far.Name + objects.AsOfMark + rest[:strings.Index(rest, "Z")+1]}
}

// deny refuses the requests that have a parameter.
func (r *lockRig) deny(parameter string) {
	r.s3.SetFault(func(w http.ResponseWriter, req *http.Request) bool {
		if req.URL.Query().Has(parameter) {
			s3test.Refuse(w, http.StatusForbidden, "AccessDenied", "Access Denied")
		}
		return req.URL.Query().Has(parameter)
	})
}

func (r *lockRig) problems() []problem.Problem {
	found, err := r.findDamage(r.t.Context())
	succeed(r.t, err)
	return testkit.ProblemsOf(found)
}

func TestABackupKeepsAllItsObjectsUntilItsLockEnds(t *testing.T) {
	r := newLockRig(t)
	var last api.Backup
	for range 4 {
		r.s3.Pass(9 * day)
		r.backUp()
		r.s3.Pass(time.Hour)
		last, _ = r.backUp() // it extends only its own pack
	}
	until, err := time.Parse(time.RFC3339, last.LockedUntil)
	succeed(t, err)
	if left := until.Sub(r.s3.Pass(0)); left > 28*day || left < 28*day-time.Minute || last.LockMode != "compliance" {
		t.Fatalf("%+v is locked for %v", last, left)
	}
	_, err = r.Remove(t.Context(), far, "v/latest")
	succeed(t, err)
	_, err = r.await(r.Prune(t.Context(), far, true))
	succeed(t, err)
	r.s3.Replace("", []byte("ransom")) // of the expired manifests, only forgeries remain
	r.s3.Pass(until.Sub(r.s3.Pass(0)))
	past := r.advised(r.restore(far, "now", false))
	succeed(t, r.restore(past, "copy", false))
	succeed(t, r.restore(past, "lazy", true))

	r.s3.Pass(8 * day) // the slack is a quarter of the retention
	if err := r.restore(past, "late", false); !errors.Is(err, backend.ErrNotFound) {
		t.Errorf("after the locks have ended: %v", err)
	}
}

func TestMostBackupsExtendOnlyTheirOwnPacks(t *testing.T) {
	r := newLockRig(t)
	var calls atomic.Int64
	r.s3.SetFault(func(_ http.ResponseWriter, req *http.Request) bool {
		if req.URL.Query().Has("retention") {
			calls.Add(1)
		}
		return false
	})
	const backups = 10
	for range backups {
		r.backUp()
		r.s3.Pass(time.Hour)
	}
	if calls.Load() != 2*backups {
		t.Errorf("%d calls for %d backups, each with a pack and the config", calls.Load(), backups)
	}
}

func TestLocksFollowChangesOfTheBucket(t *testing.T) {
	r := newLockRig(t)
	for _, c := range []struct {
		mode    string
		days    int
		warning string
	}{
		{"COMPLIANCE", 28, ""}, {"COMPLIANCE", 1, ""}, {"GOVERNANCE", 60, ""}, {"COMPLIANCE", 60, "governance mode"}, {"GOVERNANCE", 60, ""},
		{"", 0, "lost the default retention"}, {"", 0, "lost the default retention"}, {"GOVERNANCE", 60, ""}, {"GOVERNANCE", 1 << 30, "no valid retention"},
	} {
		r.s3.SetDefault(c.mode, c.days)
		if made, warning := r.backUp(); !strings.Contains(warning, c.warning) || (made.LockedUntil == "") != (c.warning != "") {
			t.Errorf("%+v: %+v", c, made)
		}
	}
}

func TestABackupThatCannotBeLockedSaysSo(t *testing.T) {
	r := newLockRig(t)
	for parameter, permission := range map[string]string{"object-lock": "s3:GetBucketObjectLockConfiguration", "retention": "s3:PutObjectRetention"} {
		r.deny(parameter)
		if made, warning := r.backUp(); made.LockedUntil != "" || !strings.Contains(warning, permission) {
			t.Errorf("%+v, with the warning %q", made, warning)
		}
		if p := testkit.ExpectProblem(t, r.problems(), problem.BackupUnlocked, "s3://bucket/p"); !strings.Contains(p.String(), permission) {
			t.Errorf("no cure in %q", p)
		}
		if failed, err := r.TaskErrors(t.Context()); err != nil || len(failed) > 0 {
			t.Errorf("a schedule would see %v, %v", failed, err)
		}
		r.s3.SetFault(nil)
		if made, warning := r.backUp(); made.LockedUntil == "" || warning != "" || len(r.problems()) > 0 {
			t.Errorf("with the permission: %+v, %v", made, r.problems())
		}
	}
}

func TestEachKindOfLossLeadsToAnEarlierTime(t *testing.T) {
	for _, part := range []string{"", "curve-backup.json", "backups/", "packs/"} {
		for _, data := range [][]byte{nil, []byte(`{"format":9}`)} {
			if part == "curve-backup.json" && data == nil {
				continue // backups do not need it
			}
			t.Run(fmt.Sprint(part, len(data)), func(t *testing.T) {
				r, ctx := newLockRig(t), t.Context()
				r.backUp()
				r.backUp()
				r.s3.Replace(part, data)
				past := r.advised(r.restore(far, "now", false))
				verified, err := r.await(r.Verify(ctx, far, "", true))
				if other := r.advised(fmt.Sprint(verified.Trouble, err)); other.Name != past.Name {
					t.Errorf("verify advises %s, and restore %s", other.Name, past.Name)
				}
				if _, advice, err := r.List(ctx, far, ""); part != "packs/" && r.advised(fmt.Sprint(advice, err)).Name != past.Name {
					t.Errorf("list advises %q, %v", advice, err)
				}
				if list, advice, err := r.List(ctx, past, "v"); err != nil || len(list) != 2 || advice != "" {
					t.Errorf("%+v, %q, %v", list, advice, err)
				}
				_, err = r.await(r.Verify(ctx, past, "", true))
				succeed(t, errors.Join(err, r.restore(past, "copy", false)))
			})
		}
	}
}

func TestABackupDoesNotBuildOnOverwrittenPacks(t *testing.T) {
	r := newLockRig(t)
	first, _ := r.backUp()
	r.backUp()
	r.s3.Forge(path.Base(first.Name) + "_")
	r.backUp()
	succeed(t, r.restore(far, "copy", false))
}

func TestAdviceLeadsPastBackupsThatWereDamagedFromTheStart(t *testing.T) {
	r := newLockRig(t)
	first, _ := r.backUp()
	r.backUp()
	r.s3.Forge(path.Base(first.Name) + "_")
	r.deny("versions")
	r.backUp()
	r.s3.SetFault(nil)
	r.frames--
	damaged := r.advised(r.restore(far, "now", false))
	succeed(t, r.restore(r.advised(r.restore(damaged, "then", false)), "copy", false))
}

func TestNothingIsWrittenToThePast(t *testing.T) {
	r, ctx := newLockRig(t), t.Context()
	r.backUp()
	r.s3.Replace("packs/", bytes.Repeat([]byte{1}, 100))
	past := Target{Name: far.Name + objects.AsOfMark + r.s3.Pass(0).Format(time.RFC3339)}
	r.s3.SetFault(func(_ http.ResponseWriter, req *http.Request) bool {
		if req.Method != http.MethodGet {
			t.Errorf("%s %s", req.Method, req.URL)
		}
		return false
	})
	if _, err := r.await(r.Verify(ctx, past, "", true)); !errors.Is(err, backend.ErrChecksum) || len(r.problems()) > 0 {
		t.Errorf("verify: %v, %v", err, r.problems())
	}
	_, created := r.await(r.Create(ctx, "v", past))
	_, removed := r.Remove(ctx, past, "v/latest")
	if !errors.Is(created, backend.ErrInvalid) || !errors.Is(removed, backend.ErrInvalid) {
		t.Errorf("create: %v; remove: %v", created, removed)
	}
	r.deny("versions")
	if _, _, err := r.List(ctx, past, ""); !strings.Contains(fmt.Sprint(err), "s3:ListBucketVersions") {
		t.Errorf("without the permission: %v", err)
	}
}

func TestOlderBackupDoesNotPassForADeletedLatestOne(t *testing.T) {
	r := newLockRig(t)
	older, _ := r.backUp()
	newer, _ := r.backUp()
	_, err := r.Remove(t.Context(), far, newer.Name)
	succeed(t, err)
	_, advice, err := r.List(t.Context(), far, "v")
	succeed(t, err)
	for i, text := range []any{advice, r.restore(far, "now", false), r.restore(far, "lazy", true)} {
		succeed(t, r.restore(r.advised(text), fmt.Sprint("copy", i), false))
	}
	_, err = r.await(r.RestoreWith(t.Context(), far, older.Name, "older", RestoreOptions{}))
	succeed(t, err)
}
