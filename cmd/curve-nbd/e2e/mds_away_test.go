//go:build !quick

package e2e

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/tier"
)

// commandsAtGateway and commandsAtMDS are all commands that may need an MDS. FILE is an image, SECRET a file
// with one, NEW a file that does not exist, and BUSY a volume that a client has open.
var (
	commandsAtGateway = []string{
		"volume create w --size 1M", "volume list", "volume recycled", "volume info v", "volume du v", "volume resize v 128M",
		"volume set v --iops 100", "volume rename idle other", "volume rm idle", "volume recover idle", "volume copy idle copied",
		"volume import FILE imported", "volume export idle NEW", "volume disconnect BUSY", "volume disconnect idle", "volume admit idle --client vm1",
		"volume allow db/ --client vm1", "volume allowed", "volume disallow db/ --client vm1",
		"target create " + vm1 + "2", "target list", "target info " + vm1, "target sessions", "target rm " + vm1,
		"lun add " + vm1 + " idle", "lun list", "lun rm " + vm1 + " 0", "lun resize " + vm1 + " 0 128M",
		"acl add " + vm1 + " any", "acl list " + vm1, "acl rm " + vm1 + " any",
		"chap set " + vm1 + " --user u --secret-file SECRET", "chap list " + vm1, "chap rm " + vm1 + " --user u",
		"volume snapshot create idle@now", "volume snapshot list", "volume snapshot rm idle@old", "volume snapshot rollback idle@old",
		"volume snapshot lock idle@old --for 1h", "volume snapshot diff idle@old", "volume clone idle cloned", "volume flatten idle", "volume move idle --pool bulk",
		"vhost add idle", "vhost list", "vhost rm v", "volume attach-info v", "volume clients v",
		"list-mapped", "status", "health", "health mute no-mds", "health unmute no-mds", "iostat", "df", "events", "support NEW",
		"task list", "task wait 1", "task cancel 1", "tenant set acme", "tenant list", "tenant rm acme",
		"backup create idle --to NEW", "backup list t", "backup restore t idle/latest back", "backup verify t", "backup rm t idle/latest",
		"backup abandon idle --yes", "backup prune t", "backup target add t NEW", "backup target list", "backup target rm t",
		"volume schedule set idle --every 1h --keep-last 1", "volume schedule list", "volume schedule rm idle",
		"volume mirror set idle --every 1h", "volume mirror list", "volume mirror sync idle", "volume mirror demote idle",
		"volume mirror promote idle", "volume mirror rm idle", "target portals " + vm1 + " " + vm1 + "-host",
	}
	commandsAtMDS = []string{
		"mds list", "mds transfer", "mds remove mds2", "mds backup NEW", "mds accept-restore",
		"chunkserver list", "chunkserver retire cs1", "chunkserver forget cs1", "chunkserver maintain cs1",
		"pool create bulk", "pool list", "pool rm bulk", "pool set bulk --replicas 3", "key export NEW", "key rotate NEW", "key require", "key status",
		"copyset list", "copyset recover 1", "leader transfer --copyset 1 --to cs2", "cluster status",
		"cluster explain 1", "cluster speed", "cluster repair", "cluster token", "cluster remove-machine n3", "gateway list", "gateway forget n3",
	}
	// commandsWithoutMDS start servers, are for when all MDS are lost, need a kernel with nbd, or ask nobody.
	commandsWithoutMDS = []string{
		"serve", "cluster up", "cluster start", "cluster stop", "cluster down", "mds init", "mds rebuild", "mds restore",
		"cert client", "cert server", "cert list", "cert revoke", "cert renew", "token create", "token cancel",
		"map", "unmap", "stop", "gateway drain", "csi", "bench", "completion", "man", "version",
		"top", // needs a terminal: see top_test.go
		// These need systemd, or wait for slow servers on purpose: see member_test.go.
		"cluster init", "cluster join", "cluster add-disk", "cluster remove-disk", "cluster restart", "cluster readdress", "cluster leave", "doctor",
	}
)

var _ = tier.Add(TestCommandsSayThatTheMDSIsAway, tier.Faults)

// TestCommandsSayThatTheMDSIsAway, and soon: whoever waits for half a minute suspects the gateway. Those
// that can do without an MDS do.
func TestCommandsSayThatTheMDSIsAway(t *testing.T) {
	parallelInShortForm(t)
	soon := inForm(10*time.Second, 2*time.Second) // the machine may be busy
	c := clusterUp(t)
	g := c.serve("--iscsi-listen", "127.0.0.1:0")
	g.must("volume", "create", "v", "--size", "64M")
	g.must("volume", "create", "idle", "--size", "64M")
	g.must("target", "create", vm1)
	g.must("lun", "add", vm1, "v")
	g.addVhost("v")
	for _, busy := range []string{"hangs", "killed"} {
		g.must("volume", "create", busy, "--size", "64M")
		g.open(busy)
	}
	image, secret := filepath.Join(t.TempDir(), "image"), filepath.Join(t.TempDir(), "secret")
	must(t, errors.Join(os.WriteFile(image, make([]byte, 4096), 0o600), os.WriteFile(secret, []byte("twelve-bytes-or-more"), 0o600)))
	pid := c.awaitHealthy().pid("mds1")
	must(t, syscall.Kill(pid, syscall.SIGSTOP))
	for _, how := range []string{"hangs", "killed"} {
		if how == "killed" {
			c.kill("mds1")
		}
		var running sync.WaitGroup
		few := make(chan struct{}, 4) // a few at a time, as a machine has few processors
		check := func(command string, run func(...string) outcome) {
			few <- struct{}{}
			running.Go(func() {
				defer func() { <-few }()
				fresh := filepath.Join(t.TempDir(), "new")
				args := strings.Fields(strings.NewReplacer("FILE", image, "SECRET", secret, "NEW", fresh, "BUSY", how).Replace(command))
				began := time.Now()
				o := run(args...)
				took := time.Since(began)
				said := (o.code == exitNoServer || o.code == exitDegraded) && strings.Contains(strings.ToLower(o.stderr+o.stdout), "mds")
				if o.code != 0 && !said || took > soon {
					t.Errorf("MDS %s, %s: exit code %d after %v, want it to work, or to say within %v that the MDS is away: %s", how, command, o.code, took, soon, o.stderr)
				}
				t.Logf("MDS %s, %s: exit code %d after %v: %.200s", how, command, o.code, took, o.stderr)
			})
		}
		for _, command := range commandsAtGateway {
			check(command, g.cli)
		}
		for _, command := range commandsAtMDS {
			check(command, c.cli)
		}
		running.Wait()
	}
	c.must("cluster", "start")
	g.eventually("the gateway does not become healthy", func() bool { return g.cli("health").code == 0 })
}

// TestAllCommandsAreTriedWithoutAnMDS: a new one belongs into a list above.
func TestAllCommandsAreTriedWithoutAnMDS(t *testing.T) {
	o := cli(t, nil, "man")
	if o.code != 0 {
		t.Fatal(o.stderr)
	}
	var names []string // with the names of groups
	for line := range strings.Lines(o.stdout) {
		if name, ok := strings.CutPrefix(line, ".SS curve\\-nbd "); ok {
			words := strings.Fields(strings.ReplaceAll(name, `\-`, "-"))
			end := slices.IndexFunc(words, func(w string) bool { return strings.ToLower(w) != w || strings.Contains(w, "|") })
			if end >= 0 {
				words = words[:end]
			}
			names = append(names, strings.Join(words, " "))
		}
	}
	known := slices.Concat(commandsAtGateway, commandsAtMDS, commandsWithoutMDS)
	for _, name := range names {
		has := func(one string) bool { return one == name || strings.HasPrefix(one, name+" ") }
		if !slices.ContainsFunc(known, has) {
			t.Errorf("%s is in none of the lists", name)
		}
	}
	if len(names) < 40 {
		t.Errorf("found only %d commands: %q", len(names), names)
	}
}
