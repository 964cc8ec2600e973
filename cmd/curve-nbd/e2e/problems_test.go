//go:build !quick

package e2e

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/s3test"
)

const (
	diskSize = 4 << 30
	diskUnit = "curve-nbd-chunkserver@srv-d1.service"
)

// storeData makes the volume v, and returns what it holds.
func (o onCall) storeData() seededRuns {
	data := seededRuns{0: 1, 20 << 20: 2, 40 << 20: 3}
	o.must("volume", "create", "v", "--size", "64M")
	data.write(o.gateway, "v")
	return data
}

// die cuts the device down to one block, so that its reads and writes fail.
func (d *loopDisk) die() {
	device, err := os.OpenFile(d.device, os.O_RDWR, 0)
	must(d.t, err)
	defer device.Close()
	info, err := unix.IoctlLoopGetStatus64(int(device.Fd()))
	must(d.t, err)
	info.Sizelimit = 4096
	must(d.t, unix.IoctlLoopSetStatus64(int(device.Fd()), info))
}

func (i incident) wantOn(t *testing.T, d *loopDisk) {
	t.Helper()
	if s := i.Subject; s.Machine != "n3" || s.Disk != "/srv/d1" || s.Device != d.device {
		t.Errorf("%s is on %s, want n3, /srv/d1 and %s", nameOf(i.Problem), s.Where(), d.device)
	}
}

func TestProblemsOfADeadDiskEndWithTheirRemedy(t *testing.T) {
	needAllViews(t)
	t.Parallel()
	old, spare := newLoopDisk(t, diskSize), newLoopDisk(t, diskSize)
	in, o := install(t, old)
	n1, n3, data := in.machines[0], in.machines[2], o.storeData()

	stopped := o.provoke(problem.ChunkserverDown, "cs3", func() { n3.typeIn("systemctl stop " + diskUnit) })
	stopped.wantOn(t, old)
	n3.typeIn(o.commands(stopped, 1)[0])
	o.awaitCure(stopped)

	// A chunkserver reports disk-failing until it has to write to its log, and then it exits.
	dead := o.provoke(problem.ChunkserverDown, "cs3", func() {
		old.die()
		data[0] = 4
		data.write(o.gateway, "v")
	})
	dead.wantOn(t, old)
	remedy := o.commands(dead, 1)[0]
	n3.typeIn("umount /srv/d1 && mount " + spare.device + " /srv/d1")
	n3.typeIn(remedy)
	o.awaitCure(dead)
	o.awaitTargets(9)

	n1.cutPower() // the new disk is now a part of every majority
	data.check(o.gateway, "v")
}

func TestProblemsOfADeadMachineEndWithTheirRemedy(t *testing.T) {
	needAllViews(t)
	t.Parallel()
	in, o := install(t, nil)
	n1, n2, n3, data := in.machines[0], in.machines[1], in.machines[2], o.storeData()

	away := o.provoke(problem.MachineDown, "n1", n1.cutPower)
	n1.boot()
	o.awaitCure(away)

	lost := o.provoke(problem.MachineDown, "n3", n3.cutPower)
	remedy := o.commands(lost, 3)
	awaitQuorum := func(want bool) {
		o.until(func() string {
			h, _ := o.health()
			return complainUnless(want != problem.ListOf(h.Problems...).Has(problem.NoQuorum), "the copysets should have a quorum: %v", want)
		})
	}
	n1.typeIn("systemctl stop curve-nbd-chunkserver@srv-d1.service")
	awaitQuorum(false)
	if said := n2.typeIn("! " + remedy[0] + " 2>&1"); !strings.Contains(said, "no quorum") {
		t.Errorf("without a quorum, the machine may have the last good replica, but %s says: %s", remedy[0], said)
	}
	n1.typeIn("systemctl restart curve-nbd-chunkserver@srv-d1.service")
	awaitQuorum(true)
	n2.typeIn(remedy[0])
	token := strings.TrimSpace(n2.typeIn(remedy[1]))
	in.newMachine().typeIn("echo " + token + " | " + remedy[2])
	o.awaitCure(lost)
	o.awaitTargets(9)

	n1.cutPower() // the new machine is now a part of every majority
	data.check(o.gateway, "v")
}

func TestProblemsOfAHungAndOfAFullDisk(t *testing.T) {
	needAllViews(t)
	t.Parallel()
	need.Tools(t, "fsfreeze")
	disk := newLoopDisk(t, diskSize)
	_, o := install(t, disk)
	data := o.storeData()

	t.Cleanup(func() { runTool(t, "fsfreeze", "--unfreeze", disk.dir) }) // a process that waits for it cannot be killed
	hung := o.provoke(problem.DiskHung, "cs3", func() { disk.run("fsfreeze", "--freeze", disk.dir) })
	hung.wantOn(t, disk)
	disk.run("fsfreeze", "--unfreeze", disk.dir)
	o.awaitCure(hung)

	filler := filepath.Join(disk.dir, "filler")
	full := o.provoke(problem.DiskFull, "cs3", func() {
		file, err := os.Create(filler)
		must(t, err)
		defer file.Close()
		wantOutcome(t, "filling the disk", unix.Fallocate(int(file.Fd()), 0, 0, diskSize), unix.ENOSPC)
	})
	full.wantOn(t, disk)
	must(t, os.Remove(filler))
	o.awaitCure(full)
	data.check(o.gateway, "v")
}

func TestProblemsOfADeadGatewayAndOfAnExpiredCertificate(t *testing.T) {
	needAllViews(t)
	t.Parallel()
	in, o := install(t, nil)
	n1, n3 := in.machines[0], in.machines[2]

	dead := o.provoke(problem.GatewayDown, "n1", func() { n1.typeIn("kill -KILL $(systemctl show --value --property MainPID curve-nbd.service)") })
	n1.typeIn(o.commands(dead, 2)[0])
	o.awaitCure(dead)

	expired := o.provoke(problem.CertificateExpired, "cs3", func() {
		n3.typeIn("mount --bind -o ro /etc/curve/tls /etc/curve/tls") // so it cannot renew
		expireCertificate(t, n1.dir+"/etc/curve/tls", n3.dir+"/etc/curve/tls/chunkserver-cert.pem")
	})
	n3.typeIn("umount /etc/curve/tls")
	o.awaitCure(expired)
}

// expireCertificate signs a certificate again, with an end that is near.
func expireCertificate(t *testing.T, authority, file string) {
	ca, err := tls.LoadX509KeyPair(authority+"/ca-cert.pem", authority+"/ca-key.pem")
	must(t, err)
	text, err := os.ReadFile(file)
	must(t, err)
	block, rest := pem.Decode(text)
	c, err := x509.ParseCertificate(block.Bytes)
	must(t, err)
	c.NotBefore, c.NotAfter = time.Now().Add(-48*time.Hour), time.Now().Add(15*time.Second)
	block.Bytes, err = x509.CreateCertificate(rand.Reader, c, ca.Leaf, c.PublicKey, ca.PrivateKey)
	must(t, err)
	must(t, os.WriteFile(file+".new", append(pem.EncodeToMemory(block), rest...), 0o644))
	must(t, os.Rename(file+".new", file))
}

func TestProblemsOfAFailingBackupAndOfAHungS3(t *testing.T) {
	t.Parallel()
	_, o := watchTrialCluster(t)
	o.storeData()
	u := &s3User{o.gateway, s3test.Start(t)}
	u.do("backup target add far " + plainBucket)

	var task string
	reached, release := u.hold(http.MethodPut, 1)
	hung := o.provoke(problem.BackupPlaceHung, "far", func() {
		task = u.detach("backup create v --to far")
		reached()
	})
	release()
	u.do("task wait " + task)
	o.awaitCure(hung)

	failing := o.provoke(problem.BackupFailing, "v", func() {
		u.s3.SetFault(func(w http.ResponseWriter, r *http.Request) bool {
			if r.Method == http.MethodPut {
				s3test.Refuse(w, http.StatusServiceUnavailable, "SlowDown", "slow down")
			}
			return r.Method == http.MethodPut
		})
		task = u.detach("backup create v --to far")
	})
	u.s3.SetFault(nil)
	u.do("task wait " + task)
	o.awaitCure(failing)
}

func TestProblemsThatAreMutedAndNoMDS(t *testing.T) {
	t.Parallel()
	c, o := watchTrialCluster(t)
	known := o.provoke(problem.ChunkserverDown, "cs2", func() { c.kill("cs2") })
	startChunkserver := o.commands(known, 1)[0]
	o.must("health", "mute", "chunkserver-down", "cs2", "--for", "2h")
	o.until(func() string {
		h, code := o.health()
		_, status := c.status()
		alerts := o.prometheus.series("ALERTS", "alertname")
		return complainUnless(code == 0 && status == 0 && len(alerts) == 0 && len(h.Problems) == 1,
			"health exits with %d, cluster status with %d, and the alerts are %q", code, status, alerts) + o.disagreement(h)
	})
	o.page.shows(".problem[data-subject=cs2] .badge", "muted")
	o.page.shows("h1.healthy", "1 muted problem")

	second := o.provoke(problem.NoMDS, "cluster", func() { c.kill("mds1") })
	o.prometheus.await(`ALERTS{alertname="CurveNoLeadingMDS"}`)
	typeOnThisMachine(t, o.commands(second, 1)[0])
	typeOnThisMachine(t, startChunkserver)
	o.awaitCure(known, second)
}

// typeOnThisMachine gives a line to a shell that finds the program. It must succeed.
func typeOnThisMachine(t *testing.T, line string) {
	t.Helper()
	cmd := exec.Command("sh", "-c", line)
	cmd.Env = append(cleanEnv(), "PATH="+filepath.Dir(program)+":"+os.Getenv("PATH"))
	if o := finish(t, cmd); o.code != 0 {
		t.Fatalf("%s: exit code %d: %s", line, o.code, o.stderr)
	}
}
