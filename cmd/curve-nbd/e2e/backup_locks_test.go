//go:build !quick

package e2e

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/lifecycle"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/testkit/need"
)

const (
	lockedBucketName = "locked"
	lockedPlace      = "s3://" + lockedBucketName + "/prefix"
)

// The permissions that docs/guide/s3.md names.
var (
	plainActions = []string{"s3:GetObject", "s3:PutObject", "s3:ListBucket", "s3:DeleteObject"}
	lockActions  = append([]string{
		"s3:GetBucketObjectLockConfiguration", "s3:GetObjectRetention", "s3:PutObjectRetention", "s3:ListBucketVersions", "s3:GetObjectVersion",
	}, plainActions...)
)

// lockedBucket is a bucket of a real MinIO, with a default retention of one day in compliance mode.
type lockedBucket struct {
	t       *testing.T
	address string
	root    *minio.Client
}

// bucketUser has credentials for a lockedBucket. flags give them to a command.
type bucketUser struct {
	*minio.Client
	flags []string
}

// startLockedBucket runs the server that `scripts/deps.sh minio` installs.
func startLockedBucket(t *testing.T) *lockedBucket {
	cache, _ := os.UserCacheDir()
	program, err := exec.LookPath(cache + "/curve-nbd/minio/bin/minio")
	if err != nil {
		need.Missing(t, "run scripts/deps.sh minio")
	}
	free, err := net.Listen("tcp", "127.0.0.94:0") // an address of its own, so that no other test takes the port
	must(t, err)
	must(t, free.Close())
	b := &lockedBucket{t: t, address: free.Addr().String()}
	server := exec.Command(program, "server", t.TempDir(), "--address", b.address)
	server.Env = []string{"HOME=" + t.TempDir(), "MINIO_UPDATE=off", "MINIO_BROWSER=off", "MINIO_ROOT_USER=user", "MINIO_ROOT_PASSWORD=password"}
	server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(t, server.Start())
	t.Cleanup(func() { _ = server.Process.Kill(); _ = server.Wait() })
	waitFor(t, "MinIO is ready", func() bool {
		r, err := http.Head("http://" + b.address + "/minio/health/cluster")
		return err == nil && r.Body.Close() == nil && r.StatusCode == http.StatusOK
	})
	b.root, err = minio.New(b.address, &minio.Options{Creds: credentials.NewStaticV4("user", "password", "")})
	must(t, err)
	must(t, b.root.MakeBucket(t.Context(), lockedBucketName, minio.MakeBucketOptions{ObjectLocking: true}))
	b.setRetention(minio.Compliance, 1)
	return b
}

func (b *lockedBucket) setRetention(mode minio.RetentionMode, days uint) {
	must(b.t, b.root.SetObjectLockConfig(b.t.Context(), lockedBucketName, &mode, &days, new(minio.Days)))
}

// user makes credentials that allow these actions.
func (b *lockedBucket) user(actions ...string) bucketUser {
	list, _ := json.Marshal(actions)
	issuer, err := credentials.NewSTSAssumeRole("http://"+b.address, credentials.STSAssumeRoleOptions{
		AccessKey: "user", SecretKey: "password",
		Policy: fmt.Sprintf(`{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":%s,"Resource":["arn:aws:s3:::*"]}]}`, list),
	})
	must(b.t, err)
	keys, err := issuer.GetWithContext(nil)
	must(b.t, err)
	client, err := minio.New(b.address, &minio.Options{Creds: issuer, Region: "us-east-1"})
	must(b.t, err)
	file := filepath.Join(b.t.TempDir(), "secrets")
	must(b.t, os.WriteFile(file, fmt.Appendf(nil, "AWS_ACCESS_KEY_ID=%s\nAWS_SECRET_ACCESS_KEY=%s\nAWS_SESSION_TOKEN=%s\n",
		keys.AccessKeyID, keys.SecretAccessKey, keys.SessionToken), 0o600))
	return bucketUser{client, []string{"--secret-file", file, "--endpoint", "http://" + b.address, "--region", "us-east-1"}}
}

// addTarget stores the bucket in a gateway as the encrypted target "locked".
func (b *lockedBucket) addTarget(g *gateway, as bucketUser) {
	b.t.Helper()
	typeCommand(g, 0, "backup target add locked "+lockedPlace+keyFlag(b.t, backupKey)+" "+strings.Join(as.flags, " "))
}

// typeCommand runs a command, checks its exit code, and returns all that it has printed.
func typeCommand(g *gateway, code int, command string) string {
	g.t.Helper()
	o := cli(g.t, []string{"CURVE_CONTROL=" + g.control, "CURVE_CONTROL_TIMEOUT=" + testTimeout.String()}, strings.Fields(command)...)
	g.t.Logf("$ curve-nbd %s\n%s%s", command, o.stdout, o.stderr)
	if (o.code == 0) != (code == 0) || code > 0 && o.code != code {
		g.t.Fatalf("%s: exit code %d, want %d", command, o.code, code)
	}
	return o.stdout + o.stderr
}

// anyFailure is an exit code for typeCommand.
const anyFailure = -1

func (b *lockedBucket) objects(withVersions bool) (all []minio.ObjectInfo) {
	for o := range b.root.ListObjectsIter(b.t.Context(), lockedBucketName, minio.ListObjectsOptions{Recursive: true, WithVersions: withVersions}) {
		must(b.t, o.Err)
		all = append(all, o)
	}
	return all
}

// expectLocked checks that the config and all packs are locked for as long as every manifest, and until a time.
func (b *lockedBucket) expectLocked(until time.Time) {
	b.t.Helper()
	shared := map[string]time.Time{}
	for _, o := range b.objects(false) {
		mode, end, err := b.root.GetObjectRetention(b.t.Context(), lockedBucketName, o.Key, "")
		if err != nil || *mode != minio.Compliance {
			b.t.Fatalf("%s: %v, %v", o.Key, mode, err)
		}
		if !strings.Contains(o.Key, "/backups/") {
			shared[o.Key] = *end
		} else if end.After(until) {
			until = *end
		}
	}
	for key, end := range shared {
		if end.Before(until) {
			b.t.Errorf("%s is locked until %v, and a backup until %v", key, end, until)
		}
	}
}

// destroy makes every call that removes or overwrites: by the commands of a gateway with the target "locked", and then
// directly. S3 refuses some of these calls, so their errors do not count.
func (b *lockedBucket) destroy(g *gateway, as bucketUser) {
	ctx := b.t.Context()
	for _, made := range mustJSON[[]api.Backup](g, "backup", "list", "locked") {
		typeCommand(g, 0, "backup rm locked "+made.Name)
	}
	typeCommand(g, 0, "backup prune locked --all-clusters")

	_ = as.SetObjectLockConfig(ctx, lockedBucketName, nil, nil, nil)
	_ = as.SuspendVersioning(ctx, lockedBucketName)
	_ = as.SetBucketLifecycle(ctx, lockedBucketName, &lifecycle.Configuration{Rules: []lifecycle.Rule{{
		ID: "all", Status: "Enabled", Expiration: lifecycle.Expiration{Date: lifecycle.ExpirationDate{Time: time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)}},
		NoncurrentVersionExpiration: lifecycle.NoncurrentVersionExpiration{NoncurrentDays: 1},
	}}})
	for i, v := range b.objects(true) {
		for _, mode := range []minio.RetentionMode{minio.Governance, minio.Compliance} {
			_ = as.PutObjectRetention(ctx, lockedBucketName, v.Key, minio.PutObjectRetentionOptions{
				VersionID: v.VersionID, GovernanceBypass: true, Mode: &mode, RetainUntilDate: new(time.Now().Add(time.Second)),
			})
		}
		_ = as.PutObjectRetention(ctx, lockedBucketName, v.Key, minio.PutObjectRetentionOptions{VersionID: v.VersionID, GovernanceBypass: true})
		_ = as.RemoveObject(ctx, lockedBucketName, v.Key, minio.RemoveObjectOptions{VersionID: v.VersionID, GovernanceBypass: true})
		_ = as.RemoveObject(ctx, lockedBucketName, v.Key, minio.RemoveObjectOptions{ForceDelete: true})
		must(b.t, as.RemoveObject(ctx, lockedBucketName, v.Key, minio.RemoveObjectOptions{}))
		_, err := as.PutObject(ctx, lockedBucketName, v.Key, strings.NewReader(strings.Repeat("x", int(v.Size))), v.Size, minio.PutObjectOptions{SendContentMd5: true})
		must(b.t, err)
		if i%2 == 1 {
			must(b.t, as.RemoveObject(ctx, lockedBucketName, v.Key, minio.RemoveObjectOptions{}))
		}
	}
	_ = as.RemoveBucketWithOptions(ctx, lockedBucketName, minio.RemoveBucketOptions{ForceDelete: true})
}

// advisedTime returns the flag that `backup list` advises after destroy, with a space before it.
func advisedTime(g *gateway, place string) string {
	g.t.Helper()
	flag := regexp.MustCompile(` --as-of \S+Z`).FindString(typeCommand(g, anyFailure, "backup list "+place))
	if flag == "" {
		g.t.Fatal("the error advises no time")
	}
	return flag
}

func TestLockedBackupSurvivesTheGatewaysCredentials(t *testing.T) {
	b, g := startLockedBucket(t), serve(t, nil, "--data-dir", filepath.Join(t.TempDir(), "data"))
	typeCommand(g, 0, "volume create pg-data --size 1G")
	data := seededRuns{}
	backUp := func(seed byte) api.Backup {
		data[uint64(seed)<<21] = seed
		seededRuns{uint64(seed) << 21: seed}.write(g, "pg-data")
		return mustJSON[api.Backup](g, "backup", "create", "pg-data", "--to", "locked")
	}
	unlocked := func() bool {
		return strings.Contains(cli(t, []string{"CURVE_CONTROL=" + g.control}, "health").stdout, "s3:PutObjectRetention")
	}

	b.addTarget(g, b.user(plainActions...))
	if made := backUp(1); made.LockedUntil != "" || made.WhyUnlocked == "" {
		t.Errorf("without the permissions for locks: %+v", made)
	}
	waitFor(t, "health names the cure", unlocked)
	typeCommand(g, anyFailure, "health")

	b.addTarget(g, b.user(lockActions...))
	var until time.Time
	for i, days := range []uint{1, 30, 30, 2} { // the old packs would keep one day, and cannot go back to two
		b.setRetention(minio.Compliance, days)
		made := backUp(byte(2 + i))
		if err := until.UnmarshalText([]byte(made.LockedUntil)); err != nil || time.Until(until).Round(time.Hour) != time.Duration(days)*24*time.Hour || made.AddedBytes > 2<<20 {
			t.Fatalf("with a retention of %d days: %+v", days, made)
		}
		if days != 2 {
			b.expectLocked(until)
		}
	}
	waitFor(t, "health is content", func() bool { return !unlocked() })

	everything := b.user("s3:*")
	b.addTarget(g, everything)
	b.destroy(g, everything)

	fresh := serve(t, nil, "--data-dir", filepath.Join(t.TempDir(), "data"))
	flags := keyFlag(t, backupKey) + " " + strings.Join(b.user(lockActions...).flags, " ")
	asOf := advisedTime(fresh, lockedPlace+flags)
	if list := typeCommand(fresh, 0, "backup list "+lockedPlace+flags+asOf); strings.Count(list, "pg-data/") != 5 || !strings.Contains(list, until.Format(time.RFC3339)) {
		t.Error("the list lacks a backup, or its lock")
	}
	typeCommand(fresh, 0, "backup verify "+lockedPlace+" --data"+flags+asOf)
	typeCommand(fresh, 0, "backup restore "+lockedPlace+" pg-data/latest copy"+flags+asOf)
	data.check(fresh, "copy")
	typeCommand(g, 0, "backup restore locked pg-data/latest lazy --lazy"+asOf)
	data.check(g, "lazy")
	for _, wrong := range []string{"locked --as-of yesterday", "./dir" + asOf, "locked?as-of=2027-01-01T00:00:00Z"} {
		typeCommand(g, 2, "backup list "+wrong)
	}
}
