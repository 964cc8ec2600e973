package objects

import (
	"errors"
	"net"
	"net/http"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// startMinIO runs the server that `scripts/deps.sh minio` installs. Its bucket "plain" exists.
func startMinIO(t *testing.T) Location {
	tier.SkipQuick(t)
	cache, _ := os.UserCacheDir()
	program, err := exec.LookPath(cache + "/curve-nbd/minio/bin/minio")
	if err != nil {
		need.Missing(t, "run scripts/deps.sh minio")
	}
	succeed(t, err)
	free, err := net.Listen("tcp", "127.0.0.93:0") // an address of its own, so that no other test takes the port
	succeed(t, err)
	succeed(t, free.Close())
	server := exec.Command(program, "server", t.TempDir(), "--address", free.Addr().String())
	server.Env = []string{"HOME=" + t.TempDir(), "MINIO_UPDATE=off", "MINIO_BROWSER=off", "MINIO_ROOT_USER=user", "MINIO_ROOT_PASSWORD=password", "MINIO_SITE_REGION=here"}
	server.SysProcAttr, server.Stderr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}, t.Output()
	succeed(t, server.Start())
	ended := make(chan struct{})
	go func() { _ = server.Wait(); close(ended) }()
	t.Cleanup(func() { _ = server.Process.Kill(); <-ended })
	l := Location{URL: "s3://plain", Endpoint: "http://" + free.Addr().String(), Region: "here", AccessKey: "user", SecretKey: "password"}
	// MinIO takes requests before it has loaded the settings of its buckets, and that load can undo a change of them.
	ready := func() bool {
		r, err := http.Head(l.Endpoint + "/minio/health/cluster")
		return err == nil && r.Body.Close() == nil && r.StatusCode == http.StatusOK
	}
	for !ready() {
		select {
		case <-ended:
			t.Fatal("MinIO has ended")
		case <-time.After(50 * time.Millisecond):
		}
	}
	succeed(t, connect(t, l, time.Hour).(*bucket).client().MakeBucket(t.Context(), "plain", minio.MakeBucketOptions{}))
	return l
}

func TestMinIO(t *testing.T) {
	ctx, root := t.Context(), startMinIO(t)
	admin := connect(t, root, time.Hour).(*bucket).client()
	succeed(t, errors.Join(admin.MakeBucket(ctx, "locked", minio.MakeBucketOptions{ObjectLocking: true}),
		admin.MakeBucket(ctx, "versioned", minio.MakeBucketOptions{}), admin.EnableVersioning(ctx, "versioned"),
		admin.MakeBucket(ctx, "suspended", minio.MakeBucketOptions{}), admin.SuspendVersioning(ctx, "suspended")))
	setConfig(t, "[default]\nregion = here\nrole_arn = any\nsource_profile = p\n[profile p]\naws_access_key_id = user\naws_secret_access_key = password\n")
	for name, want := range map[string]Retention{"plain": "", "versioned": Versioned, "suspended": Versioned, "locked": Locked} {
		l := Location{URL: "s3://" + name + "/a@b #+é/100%", Endpoint: root.Endpoint, Region: "wrong"}
		succeed(t, l.Complete(ctx, Lookup{}))
		s := connect(t, l, time.Hour)
		_, err := s.List(ctx, "d")
		succeed(t, errors.Join(err, s.Put(ctx, "d/a", []byte("012345"))))
		for off, want := range map[int64]string{0: "0123", 4: "45", 9: ""} {
			if got, err := s.Get(ctx, "d/a", off, 4); err != nil || string(got) != want {
				t.Errorf("%s at %d: %q, %v", name, off, got, err)
			}
		}
		succeed(t, s.Delete(ctx, "d/a"))
		if _, err := s.Get(ctx, "d/a", 0, 1); !errors.Is(err, backend.ErrNotFound) || RetentionOf(ctx, s) != want {
			t.Errorf("%s: %v, %q", name, err, RetentionOf(ctx, s))
		}
	}
}
