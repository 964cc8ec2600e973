//go:build !quick

package e2e

import (
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/poll"
	"github.com/opencurve/curve-nbd/testkit/s3test"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

const (
	chapSecret   = "chap-sesame-1234"
	mutualSecret = "mutual-sesame-12"
	hostSecret   = "DHHC-1:00:dGhlLXNlY3JldC1vZi10aGUtaG9zdC0zMi1ieXRlcy5f8wch:"
	secretsNQN   = "nqn.2026-11.io.curve:secrets"
)

// secretUser is a gateway whose store has every kind of secret.
type secretUser struct {
	*s3User
	site *mirrorSite
}

// otherSite takes a mirror of the volume v.
func otherSite(t *testing.T) *mirrorSite {
	site := newMirrorSite(t, "--data-dir", t.TempDir())
	site.must("volume", "allow", "v", "--client", "other-site", "--create")
	return site
}

// useSecrets gives the store of a gateway with --iscsi-listen every kind of secret.
func useSecrets(g *gateway, site *mirrorSite) secretUser {
	need.Tools(g.t, "iscsi-inq")
	u := secretUser{&s3User{g, s3test.Start(g.t)}, site}
	u.do("volume create v --size 16M")
	seededRuns{0: 1}.write(g, "v")
	u.do("volume create lun --size 16M")
	u.do("target create " + vm1)
	u.do("lun add " + vm1 + " lun")
	u.do("acl add " + vm1 + " any")
	u.do("target create " + secretsNQN)
	u.enter()
	u.do("backup create v --to s3://bucket/other" + keyFlag(g.t, backupKey)) // its task has the secrets
	u.do("backup restore s3://bucket/other v/latest lazy --lazy" + keyFlag(g.t, backupKey))
	return u
}

// enter enters the secrets, or does so again.
func (u secretUser) enter() {
	file := func(secret string) string {
		return strings.Replace(keyFlag(u.t, secret), "--key-file", "--secret-file", 1)
	}
	u.do("chap set " + vm1 + " --user u" + file(chapSecret))
	u.do("chap set " + vm1 + " --mutual --user t" + file(mutualSecret))
	u.do("chap set --discovery --user u" + file(chapSecret))
	u.do("chap set " + secretsNQN + " --user u" + file(hostSecret))
	u.do("backup target add far " + bucketURL + keyFlag(u.t, backupKey))
	u.do("volume mirror set v --every 1h --to " + u.site.uri("v"))
}

func (u secretUser) logsIn(secret string) bool {
	inquiry := exec.Command("iscsi-inq", "iscsi://"+strings.TrimPrefix(u.address("iscsi"), "tcp:")+"/"+vm1+"/0")
	inquiry.Env = []string{"LIBISCSI_CHAP_USERNAME=u", "LIBISCSI_CHAP_PASSWORD=" + secret}
	return inquiry.Run() == nil
}

func (u secretUser) wantWorking() {
	u.t.Helper()
	u.eventually("the login fails", func() bool { return u.logsIn(chapSecret) })
	u.do("backup create v --to far")
	u.do("volume mirror sync v")
	u.eventually("the store key is missing", func() bool { return !strings.Contains(u.cli("health").stdout, "store-key-missing") })
}

func (u secretUser) wantMissing() {
	u.t.Helper()
	u.eventually("health misses no store key", func() bool { return strings.Contains(u.cli("health").stdout, "store-key-missing") })
	seededRuns{0: 1}.check(u.gateway, "v")
	u.expect(0, vm1, "target list")
	u.expect(0, "far", "backup target list")
	u.expect(exitFailure, "the store key is missing", "backup create v --to far")
	u.eventually("the login works", func() bool { return !u.logsIn(chapSecret) })
}

// wantNoSecret searches directories, the gateway's log, the events, the archive of `support` and all command lines.
func (u secretUser) wantNoSecret(dirs ...string) {
	u.t.Helper()
	key, err := hex.DecodeString(backupKey)
	must(u.t, err)
	pem, err := os.ReadFile(filepath.Join(u.site.certificate, "client-key.pem"))
	must(u.t, err)
	var forms []string
	for _, secret := range []string{chapSecret, mutualSecret, hostSecret, s3test.AccessKey, s3test.SecretKey, backupKey, string(key), strings.Split(string(pem), "\n")[2]} {
		forms = append(forms, secret, base64.RawStdEncoding.EncodeToString([]byte(secret)))
	}
	said := u.t.TempDir()
	u.must("support", said+"/support.tar.gz")
	for name, text := range map[string]string{
		"support": finish(u.t, exec.Command("gzip", "-dc", said+"/support.tar.gz")).stdout, "events": u.must("events", "-o", "json"),
		"tasks": u.must("task", "list", "-o", "json"), "log": u.said(), "ps": finish(u.t, exec.Command("ps", "-eww", "-o", "args")).stdout,
	} {
		must(u.t, os.WriteFile(filepath.Join(said, name), []byte(text), 0o600))
	}
	var found []string
	poll.Wait{Limit: testTimeout, Every: time.Second}.Until(u.t, "no file has a secret", func() bool {
		found = nil
		for _, dir := range append(dirs, said) {
			found = append(found, testkit.FilesWith(dir, append(forms, "CURVE STORE KEY")...)...)
		}
		return len(found) == 0
	}, func() string { return strings.Join(found, "\n") })
}

func TestOneMachineSealsItsSecrets(t *testing.T) {
	t.Parallel()
	dir, key := t.TempDir(), filepath.Join(t.TempDir(), "key")
	flags := []string{"--data-dir", dir, "--store-key", key, "--iscsi-listen", "127.0.0.1:0", "--log-level", "debug"}
	u := useSecrets(serve(t, nil, flags...), otherSite(t))
	u.wantWorking()
	u.wantNoSecret(dir)

	notAKey := filepath.Join(dir, "curve-nbd.json")
	u.expect(exitUsage, "no file of store keys", "serve --replace "+strings.Join(flags, " ")+" --store-key "+notAKey)

	restartWithoutKey := func() {
		u.stop()
		must(t, os.Rename(key, key+".away"))
		control := u.control
		u.gateway = launch(t, nil, append([]string{"serve", "--control", control}, flags...)...)
		u.control = control
		u.awaitLog("listening iscsi")
		u.wantMissing()
	}
	restartWithoutKey()
	metadata, err := os.ReadFile(filepath.Join(dir, "meta", "meta.db"))
	must(t, err)
	sealed := regexp.MustCompile(`"secret":"(curve-sealed1:[^"]*)"`).FindAllSubmatch(metadata, -1)
	if len(sealed) == 0 || slices.ContainsFunc(sealed, func(match [][]byte) bool { return u.logsIn(string(match[1])) }) {
		t.Errorf("one of the %d sealed secrets on the disk logs in", len(sealed))
	}
	u.do("acl add " + vm1 + " any --lun 0") // a change of the record keeps its sealed secrets
	must(t, os.Rename(key+".away", key))
	u.wantWorking()

	restartWithoutKey()
	u.enter()
	u.wantWorking()
	u.wantNoSecret(dir)
}

func TestMetadataAreRestoredWithTheStoreKeyAndWithout(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"restore", "rebuild"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			key, backups := filepath.Join(t.TempDir(), "key"), t.TempDir()
			c := clusterUp(t, "--copysets", "3")
			servers, chunkservers, err := c.Servers()
			must(t, err)
			c.must("cluster", "stop", "mds1")
			startMDS := func() *gateway {
				mds := launch(t, nil, "mds", "--data-dir", c.Path("mds1"), "--listen", servers[0].Address, "--store-key", key)
				mds.awaitLog("listening mds")
				return mds
			}
			mds := startMDS()
			u := useSecrets(c.serve("--iscsi-listen", "127.0.0.1:0", "--log-level", "debug"), otherSite(t))
			u.wantWorking()
			for _, keyIsLost := range []bool{false, true} {
				backup := filepath.Join(backups, fmt.Sprint(keyIsLost))
				c.must("mds", "backup", backup)
				c.awaitCopies(chunkservers[0].Address, after(time.Now(), 3))
				u.wantNoSecret(c.Dir, backups)
				mds.signal(syscall.SIGKILL)
				mds.wait()
				must(t, os.RemoveAll(c.Path("mds1")))
				if keyIsLost {
					must(t, os.Remove(key))
				}
				from := map[string][]string{"restore": {backup}, "rebuild": {"--chunkserver", chunkservers[0].Address}}
				c.must(slices.Concat([]string{"mds", how, "--data-dir", c.Path("mds1")}, from[how])...)
				mds = startMDS()
				u.eventually("the restore is not accepted", func() bool { return c.cli("mds", "accept-restore", "--yes").code == 0 })
				if keyIsLost {
					u.wantMissing()
					if _, err := os.Stat(key); err == nil {
						t.Error("a new key was made while the old one may come back")
					}
					u.enter()
				}
				u.wantWorking()
			}
		})
	}
}

var _ = tier.Add(TestSecretsOfTheLastReleaseAreWiped, tier.Faults)

// TestSecretsOfTheLastReleaseAreWiped changes program, so it must not be parallel.
func TestSecretsOfTheLastReleaseAreWiped(t *testing.T) {
	tier.Only(t, tier.Faults) // it builds another program
	old := buildCommit(t, lastRelease)
	must(t, os.Symlink(sharedTLSDir(), filepath.Join(filepath.Dir(old), "tls")))
	t.Run("one machine", func(t *testing.T) {
		dir := t.TempDir()
		flags := []string{"--data-dir", dir, "--iscsi-listen", "127.0.0.1:0"}
		site := otherSite(t)
		u := withProgram(old, func() secretUser { return useSecrets(serve(t, nil, flags...), site) })
		u.gateway = serveAt(t, u.control, nil, append(flags, "--replace")...)
		u.wantNoSecret(dir)
		u.wantWorking()
	})
	t.Run("cluster", func(t *testing.T) {
		c := withProgram(old, func() *cluster { return clusterUp(t, "--copysets", "3", "--mds", "3") })
		site := otherSite(t)
		u := withProgram(old, func() secretUser { return useSecrets(c.serve("--iscsi-listen", "127.0.0.1:0"), site) })
		for _, id := range []string{"cs1", "mds1", "cs2", "mds2", "mds3", "cs3"} {
			if id == "cs3" {
				u.eventually("health does not say what waits", func() bool { return strings.Contains(u.cli("health").stdout, "because a chunkserver runs 0.5.0") })
			}
			c.must("cluster", "stop", id)
			c.must("cluster", "start", id)
			c.awaitHealthy()
			u.wantWorking()
		}
		u.wantNoSecret(c.Dir)
		backups := t.TempDir()
		c.must("mds", "backup", backups+"/after")
		u.wantNoSecret(backups)
		u.wantWorking() // through the gateway of the last release

		withProgram(old, func() string { return c.must("cluster", "stop", "mds1") + c.must("cluster", "start", "mds1") })
		u.eventually("health misses the old MDS", func() bool { return strings.Contains(u.cli("health").stdout, "store-key-missing") })
		c.cli("mds", "transfer", "mds1") // it ends instead of serving sealed secrets
		c.must("cluster", "stop", "mds1")
		c.must("cluster", "start", "mds1")
		u.wantWorking()
		u.enter()
		u.wantNoSecret(c.Dir)
	})
}
