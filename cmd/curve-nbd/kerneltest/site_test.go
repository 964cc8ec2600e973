package kerneltest

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/testkit/poll"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// site is a set of guests of scripts/machines.sh, which are known by their numbers.
type site struct {
	t   *testing.T
	dir string
	// loaded has the machines that keep a ledger.
	loaded []int
	// hostName, if set, is that of all machines that are prepared from now on.
	hostName string
}

// newSite builds the package into the directory "new", which the machines see.
func newSite(t *testing.T) *site {
	tier.Only(t, tier.Machines)
	dir, err := os.MkdirTemp("/var/tmp", "curve-machines.")
	if err != nil {
		t.Fatal(err)
	}
	s := &site{t: t, dir: dir}
	t.Cleanup(func() {
		for n := 1; t.Failed() && n <= 4; n++ {
			if _, err := os.Stat(fmt.Sprint(dir, "/n", n)); err != nil {
				continue
			}
			log, _ := s.try(n, "journalctl --no-pager -n 60 -u 'curve*' -u ledger; dmesg | tail; curve-nbd cluster status || true\n"+
				"systemctl status ledger || true; systemctl --failed; grep . /sys/block/nbd0/inflight; curve-nbd status; ps -eLo pid,stat,wchan:24,comm | grep -w D")
			t.Logf("n%d:\n%s", n, log)
		}
		if t.Failed() && os.Getenv("CURVE_KEEP_MACHINES") != "" {
			t.Logf("the machines keep running: end them with scripts/machines.sh %s end", dir)
			return
		}
		s.t = t
		s.rig("end")
		os.RemoveAll(dir)
	})
	s.host("COMPRESSION=none scripts/deb.sh $0/new && cp /proc/%d/exe $0/ledger && chmod 755 $0", os.Getpid())
	return s
}

// newCrowdedSite is a site for four machines at once, two of them under load. In real time they need more than two
// processors to send their heartbeats punctually, so their clocks run at half speed. The test's deadlines are in real time.
func newCrowdedSite(t *testing.T) *site {
	s := newSite(t)
	s.host("scripts/machines.sh $0 slow 2")
	return s
}

// host runs a script in the checkout. $0 is the site's directory.
func (s *site) host(format string, args ...any) {
	s.t.Helper()
	cmd := exec.Command("bash", "-ec", fmt.Sprintf(format, args...), s.dir)
	cmd.Dir = "../../.."
	if out, err := cmd.CombinedOutput(); err != nil {
		s.t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
}

func (s *site) rig(action string, machines ...int) {
	s.t.Helper()
	s.host("scripts/machines.sh $0 %s %s", action, strings.Trim(fmt.Sprint(machines), "[]"))
}

func (s *site) try(n int, script string) (string, error) {
	out, err := exec.Command("timeout", "600", "../../../scripts/machines.sh", s.dir, "run", fmt.Sprint(n), "set -e; "+script).CombinedOutput()
	return string(out), err
}

// on runs a script on a machine, and returns what it has printed.
func (s *site) on(n int, script string) string {
	s.t.Helper()
	out, err := s.try(n, script)
	if err != nil {
		s.t.Fatalf("n%d$ %s: %v\n%s", n, script, err, out)
	}
	return out
}

// onEach runs a script on several machines at once.
func (s *site) onEach(script string, machines ...int) {
	s.t.Helper()
	var running sync.WaitGroup
	for _, n := range machines {
		running.Go(func() {
			if out, err := s.try(n, script); err != nil {
				s.t.Errorf("n%d$ %s: %v\n%s", n, script, err, out)
			}
		})
	}
	running.Wait()
	if s.t.Failed() {
		s.t.FailNow()
	}
}

func (s *site) refused(n int, script, says string) {
	s.t.Helper()
	if out, err := s.try(n, script); err == nil || !strings.Contains(out, says) {
		s.t.Fatalf("n%d$ %s: %v, want a failure with %q\n%s", n, script, err, says, out)
	}
}

// prepare boots new machines, installs a package, and mounts a disk on /srv/d1.
func (s *site) prepare(packageDir string, machines ...int) {
	s.t.Helper()
	s.rig("boot", machines...)
	if s.hostName != "" {
		s.onEach("echo "+s.hostName+" >/etc/hostname; hostname "+s.hostName, machines...)
	}
	s.onEach("dpkg -i "+packageDir+"/*.deb; "+mountDisk("ubdb", "/srv/d1"), machines...)
}

func mountDisk(device, dir string) string {
	return fmt.Sprintf("mkfs.ext4 -q /dev/%s; mkdir -p %s; echo /dev/%[1]s %[2]s ext4 nofail,x-systemd.device-timeout=30 0 0 >>/etc/fstab; systemctl daemon-reload; mount %[2]s", device, dir)
}

// load mounts a new volume on a machine and keeps a ledger on it, both also after a reboot.
func (s *site) load(n int) {
	s.t.Helper()
	s.on(n, fmt.Sprintf(`curve-nbd volume create db%[1]d --size 1G
		curve-nbd map db%[1]d --boot
		mkfs.ext4 -q -E nodiscard,assume_storage_prezeroed=1 /dev/curve/db%[1]d
		mkdir /srv/db; echo /dev/curve/db%[1]d /srv/db ext4 _netdev 0 0 >>/etc/fstab
		printf '%%s\n' [Unit] RequiresMountsFor=/srv/db [Service] Environment=CURVE_LEDGER_LOG=$PWD/n%[1]d/log StandardError=append:$PWD/n%[1]d/errors \
			"ExecStart=$PWD/ledger /srv/db/ledger" [Install] WantedBy=multi-user.target >/etc/systemd/system/ledger.service
		systemctl daemon-reload; mount /srv/db; fallocate -l %[2]d /srv/db/ledger; sync
		systemctl enable --now ledger`, n, ledgerSlots*ledgerStride))
	s.loaded = append(s.loaded, n)
}

func (s *site) await(what string, done func() bool) {
	s.t.Helper()
	poll.Wait{Limit: 5 * time.Minute, Every: 2 * time.Second}.Until(s.t, what, done)
}

// verified waits until the ledgers of these machines have read back all their slots.
func (s *site) verified(machines ...int) {
	s.t.Helper()
	goal := map[string]int64{}
	for _, n := range machines {
		home := fmt.Sprintf("%s/n%d", s.dir, n)
		goal[home] = ledgerWrites(home+"/log") + ledgerSlots
	}
	for home, writes := range goal {
		s.await("the ledger goes on in "+home, func() bool {
			if text, _ := os.ReadFile(home + "/errors"); len(text) > 0 {
				s.t.Fatalf("the ledger in %s: %s", home, text)
			}
			return ledgerWrites(home+"/log") >= writes
		})
	}
}

// healthy waits until nothing is wrong or moving, so many chunkservers have replicas, and the ledgers are verified.
func (s *site) healthy(after string, chunkservers int) (status topology.Status) {
	s.t.Helper()
	s.await("the cluster is healthy after "+after, func() bool {
		out, err := s.try(2, "curve-nbd cluster status -o json")
		status = (topology.Status{})
		if err != nil || json.Unmarshal([]byte(out), &status) != nil {
			return false
		}
		used := 0
		for _, c := range status.Chunkservers {
			used += min(c.Copysets, 1)
		}
		return used == chunkservers && status.Moves == ""
	})
	s.verified(s.loaded...)
	s.onEach("! dmesg | grep -E 'I/O error, dev nbd|EXT4-fs error .device nbd'", s.loaded...)
	s.t.Logf("%s healthy after %s", time.Now().Format(time.TimeOnly), after)
	return status
}

// unload ends the ledgers, and checks their file systems.
func (s *site) unload() {
	s.t.Helper()
	for _, n := range s.loaded {
		s.on(n, fmt.Sprintf("systemctl stop ledger; umount /srv/db; e2fsck -fn /dev/curve/db%d; curve-nbd unmap db%[1]d", n))
		s.t.Logf("n%d has checked %d writes", n, ledgerWrites(fmt.Sprintf("%s/n%d/log", s.dir, n)))
	}
	s.loaded = nil
}
