package charttest

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/storage/storekey"
	"github.com/opencurve/curve-nbd/testkit"
)

// fakes stands for the programs of the chart's scripts. An API server that only creates Secrets keeps them in $API.
const fakes = `#!/bin/sh
case ${0##*/} in
curl)
	body=$(cat)
	name=${body#*curve-nbd-}
	if [ -e "$API/${name%%\"*}" ]; then echo 409; else echo "$body" >"$API/${name%%\"*}" && echo 201; fi ;;
curve-nbd)
	[ "$1" != pool ] || { echo "$*" >"$API/pool"; exit; }
	[ "$2" != --data-dir ] || exit 0
	for last; do :; done
	mkdir -p "$last"
	case $1$last in
	certmds) echo $$ >mds/ca-key.pem ;;
	cert*) cp mds/ca-key.pem "$last/signed-by.pem" ;;
	mds*) : >"$last/meta.db" && mkdir "$last/../tls" && cp mds/ca-key.pem "$last/../tls" ;;
	esac ;;
findmnt) echo "$FSROOT" ;;
esac
`

// site is three nodes and an API server. Each node is a directory that stands for the root of its containers.
type site struct {
	*testing.T
	dir string
}

func newSite(t *testing.T) site {
	s := site{t, t.TempDir()}
	testkit.InstallProgram(t, s.dir+"/fakes", []byte(fakes))
	for _, name := range []string{"curl", "curve-nbd", "findmnt", "chown"} {
		s.must(os.Symlink("fakes", filepath.Join(s.dir, name)))
	}
	s.deleteNamespace()
	return s
}

func (s site) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s site) deleteNamespace() {
	s.must(os.RemoveAll(s.dir + "/api"))
	s.must(os.Mkdir(s.dir+"/api", 0o700))
}

// run runs scripts of the chart on a node, and returns what they have said if they fail.
func (s site) run(node string, env []string, files ...string) (failure string) {
	root, script := filepath.Join(s.dir, node), ""
	for _, file := range files {
		text, err := os.ReadFile("../chart/files/" + file)
		s.must(err)
		script += string(text)
	}
	s.must(os.MkdirAll(root+"/notes", 0o700))
	s.must(os.WriteFile(root+"/token", nil, 0o600))
	s.must(os.WriteFile(root+"/namespace", nil, 0o600))
	script = strings.NewReplacer("cd /tmp", "cd "+s.TempDir(), "/var/run/secrets/kubernetes.io/serviceaccount", root, " /data/", " "+root+"/data/", "=/notes", "="+root+"/notes").Replace(script)
	cmd := exec.Command("sh", "-c", script, "script", "/data")
	cmd.Env = append(env, "PATH="+s.dir+":"+os.Getenv("PATH"), "API="+s.dir+"/api", "CHART_DATA_DIR=/srv", "KUBERNETES_SERVICE_HOST=127.0.0.1", "KUBERNETES_SERVICE_PORT=1")
	if out, err := cmd.CombinedOutput(); err != nil {
		return string(out) + err.Error()
	}
	return ""
}

// install runs the Jobs of a first installation.
func (s site) install() (failure string) {
	job := func(node, last string) string {
		return s.run(node, []string{"MAY_FOUND=true", "LAST=" + last}, "api.sh", "certificates.sh")
	}
	return job("c", "false") + job("b", "false") + job("a", "true")
}

func (s site) wantFounded(nodes string) {
	s.Helper()
	found, _ := filepath.Glob(s.dir + "/?/data/mds/mds/meta.db")
	got := ""
	for _, path := range found {
		got += path[len(s.dir)+1:][:1]
	}
	if got != nodes {
		s.Errorf("the nodes %q have metadata, want %q", got, nodes)
	}
}

func TestInstallingAgainKeepsTheClusterAndItsAuthority(t *testing.T) {
	s := newSite(t)
	if failure := s.install(); failure != "" {
		t.Fatal(failure)
	}
	s.wantFounded("a")
	first, err := os.ReadFile(s.dir + "/api/gateway")
	s.must(err)

	// The first node has lost its disk, and only another one has the data.
	s.must(os.Rename(s.dir+"/a/data", s.dir+"/b/data"))
	s.deleteNamespace()
	s.install()
	if again, err := os.ReadFile(s.dir + "/api/gateway"); err != nil || string(again) != string(first) {
		t.Errorf("the gateways get %s (%v) after %s", again, err, first)
	}
	s.wantFounded("b")

	// Only chunks are left.
	s.must(os.RemoveAll(s.dir + "/b/data"))
	s.must(os.MkdirAll(s.dir+"/c/data/chunkserver/chunks", 0o700))
	s.deleteNamespace()
	if failure := s.install(); !strings.Contains(failure, "Mount their disks") {
		t.Errorf("got %q", failure)
	}
	s.wantFounded("")
}

func TestTheStoreKeyIsMadeOnceAndOnlyInASecret(t *testing.T) {
	s := newSite(t)
	var keys []string
	for range 2 {
		s.install()
		text, err := os.ReadFile(s.dir + "/api/store-key")
		s.must(err)
		var secret struct{ Data map[string][]byte }
		s.must(json.Unmarshal(text, &secret))
		keys = append(keys, string(secret.Data[storekey.FileName]))
	}
	ring := storekey.Load(t.TempDir() + "/key")
	s.must(ring.Merge([]byte(keys[0])))
	if ring.Len() != 1 || keys[0] != keys[1] {
		t.Errorf("the Secret has had %q", keys)
	}
	if out, err := exec.Command("grep", "-rl", "STORE KEY", s.dir+"/a", s.dir+"/b", s.dir+"/c").Output(); err == nil {
		t.Errorf("the key is on a node: %s", out)
	}
}

func TestAServerStartsOnANewDiskButNotWithoutItsDisk(t *testing.T) {
	s := newSite(t)
	for _, step := range []struct {
		root    string
		refused bool
	}{{"/srv/mds", false}, {"/mds", false}, {"/srv/mds", true}, {"/srv/mds", true}, {"/mds", false}} {
		if failure := s.run("a", []string{"FSROOT=" + step.root}, "disk.sh"); strings.Contains(failure, "not mounted") != step.refused || !step.refused && failure != "" {
			t.Errorf("at %s of its file system: %q", step.root, failure)
		}
	}
}

func TestMDSRaisesTheReplicaCountOfAClusterThatHasGrown(t *testing.T) {
	s := newSite(t)
	failure := s.run("a", []string{"RAISE_REPLICAS=yes"}, "mds.sh")
	if asked, _ := os.ReadFile(s.dir + "/api/pool"); string(asked) != "pool set default --replicas 3\n" {
		t.Errorf("the script has run %q: %s", asked, failure)
	}
}
