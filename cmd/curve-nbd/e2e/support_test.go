//go:build !quick

package e2e

import (
	"encoding/base64"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"
)

func TestSupportAndAPIHoldNoSecret(t *testing.T) {
	t.Parallel()
	file := func(text string) string {
		path := filepath.Join(t.TempDir(), "file")
		must(t, os.WriteFile(path, []byte(text), 0o600))
		return path
	}
	buckets := s3mem.New()
	must(t, buckets.CreateBucket("bucket"))
	s3 := httptest.NewServer(gofakes3.New(buckets).Server())
	defer s3.Close()
	c := clusterUp(t, "--chunkservers", "1")
	token := strings.TrimSpace(cli(t, nil, "token", "create", "--role", "gateway").stdout)
	const chap, access, s3Secret, password = "chap-sesame-1234", "AKIASESAME", "s3-sesame", "root-sesame"
	const key = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08"
	g := c.serve("--http-listen", "127.0.0.1:0", "--iscsi-listen", "127.0.0.1:0", "--log-level", "debug", "--token", token)
	g.must("volume", "create", "v", "--size", "1M")
	g.must("target", "create", vm1)
	g.must("chap", "set", vm1, "--user", "u", "--secret-file", file(chap))
	g.must("backup", "target", "add", "far", "s3://bucket/p", "--endpoint", s3.URL, "--key-file", file(key),
		"--secret-file", file("AWS_ACCESS_KEY_ID="+access+"\nAWS_SECRET_ACCESS_KEY="+s3Secret))
	g.must("backup", "create", "v", "--to", "far")
	config := file("token: " + token + "\ncurve_password_file: " + file(password) + " # " + password + "\ncurve_password: " + password + "\n")

	search := func(where, text string) {
		for _, secret := range []string{token, chap, access, s3Secret, password, key, "PRIVATE KEY"} {
			if strings.Contains(text, secret) || strings.Contains(text, base64.RawStdEncoding.EncodeToString([]byte(secret))) {
				t.Errorf("%s has the secret %q", where, secret)
			}
		}
	}
	for views, want := range map[string]int{
		"overview status health cluster gateways tasks iostat history df promised volumes snapshots?volume=v events": http.StatusOK,
		"settings log goroutines": http.StatusNotFound,
	} {
		for _, view := range strings.Fields(views) {
			reply, err := http.Get("http://" + strings.TrimPrefix(g.address("http"), "tcp:") + "/api/v1/" + view)
			must(t, err)
			body, err := io.ReadAll(reply.Body)
			must(t, errors.Join(err, reply.Body.Close()))
			search(view, string(body))
			if reply.StatusCode != want {
				t.Errorf("%s: %s: %s", view, reply.Status, body)
			}
		}
	}
	archiveHas := func(wanted ...string) {
		t.Helper()
		path := filepath.Join(t.TempDir(), "report.tar.gz")
		began := time.Now()
		t.Log(g.cli("support", path, "--config", config, "--dir", c.Dir), time.Since(began))
		if o := g.cli("support", path); o.code != exitExists {
			t.Errorf("a file that exists: %+v", o)
		}
		if info, err := os.Stat(path); err != nil || info.Mode() != 0o600 {
			t.Fatalf("want mode 0600: %v, %v", info, err)
		}
		text := finish(t, exec.Command("gzip", "-dc", path)).stdout
		search("the archive", text)
		for _, part := range append(wanted, "/version.json", "/mds1.log", "token: REDACTED") {
			if !strings.Contains(text, part) {
				t.Errorf("the archive lacks %q", part)
			}
		}
	}
	archiveHas("/servers/cs1-goroutines.txt", "daemon.RunMDS", "curve_chunkserver_free_bytes", "/status.json", "/cluster.json", "/volumes.json", "chap set", "go_goroutines", "listening control", `"log-level": "debug"`)
	c.kill("mds1")
	archiveHas("goroutine profile")
	must(t, g.cmd.Process.Kill())
	g.wait()
	archiveHas("status.json, health.json")
}
