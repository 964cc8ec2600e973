//go:build !quick

package e2e

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"encoding/pem"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/s3test"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// keyedCluster has one MDS, whose store key is in a file of its own.
type keyedCluster struct {
	*cluster
	mds                            *gateway
	address, chunkserver, storeKey string
}

func withOwnStoreKey(running *cluster) *keyedCluster {
	t := running.t
	c := &keyedCluster{cluster: running, storeKey: filepath.Join(t.TempDir(), "key")}
	servers, chunkservers, err := c.Servers()
	must(t, err)
	c.address, c.chunkserver = servers[0].Address, chunkservers[0].Address
	c.must("cluster", "stop", "mds1")
	c.startMDS()
	return c
}

func (c *keyedCluster) startMDS() {
	c.mds = launch(c.t, nil, "mds", "--data-dir", c.Path("mds1"), "--listen", c.address, "--store-key", c.storeKey, "--log-level", "debug")
	c.mds.awaitLog("listening mds")
}

// export runs `key export` or `key rotate`, and returns the file.
func (c *keyedCluster) export(command string) string {
	file := filepath.Join(c.t.TempDir(), "recovery.key")
	c.must("key", command, file)
	return file
}

// keyTexts returns the store keys in an export and the keys of all volumes, in the forms that a log or a file may have.
func (c *keyedCluster) keyTexts(export string) (texts []string) {
	content, err := os.ReadFile(export)
	must(c.t, err)
	var keys [][]byte
	for block, rest := pem.Decode(content); block != nil; block, rest = pem.Decode(rest) {
		keys = append(keys, block.Bytes)
	}
	meta, err := remote.DialMeta([]string{c.address}, remote.MetaOptions{Dialer: dialAs(c.t, pki.Gateway, pki.MDS)})
	must(c.t, err)
	defer meta.Close()
	volumes, err := meta.Volumes(c.t.Context(), "")
	must(c.t, err)
	for _, v := range volumes {
		key, err := meta.VolumeKey(c.t.Context(), v.ID)
		must(c.t, err)
		keys = append(keys, key[:])
	}
	for _, key := range keys {
		texts = append(texts, string(key[:24]), hex.EncodeToString(key[:24]), base64.StdEncoding.EncodeToString(key[:24]))
	}
	return texts
}

func TestNoServerEverStoresWhatAnEncryptedVolumeHolds(t *testing.T) {
	t.Parallel()
	running, bulk, siteDir, place := clusterUp(t, "--copysets", "3"), t.TempDir(), t.TempDir(), t.TempDir()
	disks := running.addBulkPool(bulk)
	c := withOwnStoreKey(running)
	site := newMirrorSite(t, "--data-dir", siteDir, "--log-level", "debug")
	site.must("volume", "allow", "v", "--client", "other-site", "--create")
	u := &s3User{c.serve("--log-level", "debug"), s3test.Start(t)}
	u.expect(exitFailure, "--mds", "key export "+t.TempDir()+"/by-a-gateway")
	c.export("export")

	const far = 1<<30 + 3
	u.do("volume create v 2G --encrypt --stripe-unit 64K --stripe-count 4")
	u.writeMarked("v", 0)
	u.do("volume snapshot create v@1")
	u.brieflyOpen("v", func(m marked) { must(t, m.Trim(t.Context(), 100, 1<<20, 0)) })
	u.writeMarked("v", far)
	u.do("volume clone v@1 clone")
	u.writeMarked("clone", 5000*uint64(len(marker)))
	u.do("volume flatten clone")
	u.do("volume move v --pool bulk")
	export := c.export("rotate")
	u.do("volume copy v copy")
	u.do("volume snapshot rollback v@1 --yes")
	u.writeMarked("v", far)

	u.expect(exitUsage, "--plaintext", "backup create v --to "+place)
	u.do("backup target add far " + bucketURL + keyFlag(t, backupKey))
	u.do("backup create v --to far")
	u.do("backup restore far v/latest restored")
	u.do("backup restore far v/latest lazy --lazy")
	u.expect(exitUsage, "key export", "volume mirror set v --to "+site.uri("v"))
	site.must("key", "export", t.TempDir()+"/site.key")
	u.do("volume mirror set v --to " + site.uri("v"))
	u.do("volume mirror sync v")

	must(t, c.Stop(t.Context(), syscall.SIGKILL, "cs1"))
	c.must("cluster", "start", "cs1")
	site.wantMarked("v", far)
	for _, volume := range []string{"v", "restored", "lazy"} {
		u.wantMarked(volume, 0)
		u.wantMarked(volume, far)
	}
	u.wantMarked("copy", far)
	u.wantMarked("clone", 0)
	reader := u.open("clone")
	for range 10 { // the first reads of an open do not know yet which replicas are near
		must(t, reader.Read(t.Context(), make([]byte, 1<<20), 0, 0))
	}
	if len(bytes.Trim(u.sharedMemory(), "\x00")) == 0 {
		t.Error("no read goes through shared memory")
	}

	said := t.TempDir()
	c.must("mds", "backup", said+"/metadata")
	for name, text := range map[string]string{
		"logs": u.said() + c.mds.said() + site.said() + disks[0].said(), "events": u.must("events", "-o", "json"),
		"tasks": u.must("task", "list", "-o", "json"), "shared memory": string(u.sharedMemory()),
	} {
		must(t, os.WriteFile(filepath.Join(said, name), []byte(text), 0o600))
	}
	secrets := append(c.keyTexts(export), marker)
	for _, dir := range []string{c.Dir, bulk, siteDir, place, u.s3.Dir, said} {
		if found := testkit.FilesWith(dir, secrets...); len(found) > 0 {
			t.Errorf("plain data or a key is in %q", found)
		}
	}
}

func TestRebuildBringsEncryptedVolumesBackWithTheExportedKey(t *testing.T) {
	t.Parallel()
	c := withOwnStoreKey(clusterUp(t, "--copysets", "3"))
	g := c.serve()
	g.must("volume", "create", "plain", "8M")
	c.export("export")
	c.must("pool", "set", "default", "--encrypt")
	g.must("volume", "create", "before", "8M")
	export := c.export("rotate")
	g.must("volume", "create", "after", "8M")
	for _, volume := range []string{"plain", "before", "after"} {
		g.writeMarked(volume, 0)
	}
	rebuild := func(flags ...string) outcome {
		c.awaitCopies(c.chunkserver, after(time.Now(), 3))
		c.mds.signal(syscall.SIGKILL)
		c.mds.wait()
		must(t, os.RemoveAll(c.Path("mds1")))
		must(t, os.RemoveAll(c.storeKey))
		o := c.rebuild(append(flags, "--data-dir", c.Path("mds1"), "--chunkserver", c.chunkserver, "--store-key", c.storeKey)...)
		c.startMDS()
		g.eventually("the restore is not accepted", func() bool { return c.cli("mds", "accept-restore", "--yes").code == 0 })
		return o
	}
	wantSaid(t, rebuild(), 0, c.storeKey+": before, after")
	g.eventually("health names no closed volume", func() bool { return strings.Contains(g.cli("health").stdout, "volume-key-missing") })
	g.wantMarked("plain", 0)
	wantSaid(t, g.cli("volume", "export", "before", filepath.Join(t.TempDir(), "image")), exitBusy, "the store key is missing")
	wantSaid(t, g.cli("volume", "create", "new", "8M"), exitFailure, "the store key is missing")

	if o := rebuild("--key-file", export); o.code != 0 || strings.Contains(o.stderr, "closed") {
		t.Errorf("exit code %d: %s", o.code, o.stderr)
	}
	g.wantMarked("before", 0)
	g.wantMarked("after", 0)
	if status := mustJSON[backend.KeyStatus](g, "key", "status"); status.Volumes != 2 || len(status.Closed) > 0 {
		t.Errorf("the status is %+v", status)
	}
}

var _ = tier.Add(TestLastReleaseNeitherReadsNorWritesAnEncryptedVolume, tier.Faults)

// TestLastReleaseNeitherReadsNorWritesAnEncryptedVolume changes program, so it must not be parallel.
func TestLastReleaseNeitherReadsNorWritesAnEncryptedVolume(t *testing.T) {
	tier.Only(t, tier.Faults) // it builds another program
	old := buildCommit(t, lastRelease)
	must(t, os.Symlink(sharedTLSDir(), filepath.Join(filepath.Dir(old), "tls")))
	wantRefused := func(t *testing.T, g *gateway, volumes ...string) {
		network, address, _ := strings.Cut(g.address("nbd"), ":")
		for _, volume := range volumes {
			if conn, err := client.Open(t.Context(), client.Target{Network: network, Address: address, Export: volume}, client.Options{}); err == nil {
				conn.Close()
				t.Errorf("the old gateway serves %s", volume)
			}
		}
	}
	t.Run("cluster", func(t *testing.T) {
		c := withProgram(old, func() *cluster { return clusterUp(t, "--copysets", "3") })
		oldGateway, g := withProgram(old, func() *gateway { return c.serve("--owner", "old") }), c.serve("--owner", "new")
		wantSaid(t, g.cli("volume", "create", "v", "8M", "--encrypt"), exitFailure, "upgrade")
		for _, id := range []string{"cs1", "mds1", "cs2", "cs3"} {
			c.must("cluster", "stop", id)
			c.must("cluster", "start", id)
		}
		g.eventually("the key is not exported", func() bool { return c.cli("key", "export", t.TempDir()+"/key").code == 0 })
		wantSaid(t, oldGateway.cli("volume", "create", "v", "8M", "--encrypt"), exitFailure, "upgrade")
		g.must("volume", "create", "v", "8M", "--encrypt")
		g.writeMarked("v", 0)
		g.must("volume", "snapshot", "create", "v@s")
		oldGateway.must("volume", "create", "plain", "8M")
		oldGateway.writeMarked("plain", 0)
		g.must("volume", "clone", "v@s", "clone")
		wantRefused(t, oldGateway, "v", "v@s", "clone")
		g.wantMarked("v", 0)
	})
	t.Run("one machine", func(t *testing.T) {
		flags := []string{"--data-dir", t.TempDir(), "--nbd-listen", "unix:" + socketDir(t) + "/nbd"}
		g := serve(t, nil, flags...)
		g.must("key", "export", t.TempDir()+"/key")
		g.must("volume", "create", "v", "8M", "--encrypt")
		g.writeMarked("v", 0)
		g.stop()
		o := withProgram(old, func() outcome { return cli(t, nil, append([]string{"serve", "--control", g.control}, flags...)...) })
		wantSaid(t, o, exitFailure, "record of version 3")
		serve(t, nil, flags...).wantMarked("v", 0)
	})
}
