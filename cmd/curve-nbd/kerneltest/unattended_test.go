package kerneltest

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/tier"
)

// unattended is a site whose machines are all called localhost. n1 has a mounted volume, and a unit that needs it.
type unattended struct {
	*site
	subnet string
}

// setUp makes the cluster on n2 first, so that n1 is neither the first to join nor the first MDS.
func (s *unattended) setUp(packageDir string) {
	s.hostName, s.subnet = "localhost", "10.0.0."
	s.prepare(packageDir, 1, 2, 3)
	s.on(2, "curve-nbd cluster init --disk /srv/d1")
	s.join(3)
	s.join(1)
	s.load(1)
	s.healthy("the set-up", 3)
}

func (s *unattended) join(n int) string {
	return s.on(n, "curve-nbd cluster join "+strings.TrimSpace(s.on(2, "curve-nbd cluster token"))+" --disk /srv/d1")
}

// recovered waits until no view has a problem, and the ledger has read back all that was acknowledged.
func (s *unattended) recovered(after string, machines ...int) {
	s.t.Helper()
	s.healthy(after, 3)
	for _, n := range machines {
		s.awaitOn(n, "curve-nbd health --cluster")
	}
	s.on(1, "mountpoint /srv/db; systemctl is-active ledger")
	s.on(2, fmt.Sprintf("test $(curve-nbd gateway list | grep -c online) = %d", len(machines)))
}

func (s *site) awaitOn(n int, script string) {
	s.t.Helper()
	s.await(fmt.Sprintf("n%d$ %s succeeds", n, script), func() bool {
		_, err := s.try(n, script)
		return err == nil
	})
}

var _ = tier.Add(TestMachinesComeBackByThemselves, tier.Machines)

// TestMachinesComeBackByThemselves follows the accidents of docs/guide/production.md.
func TestMachinesComeBackByThemselves(t *testing.T) {
	s := &unattended{site: newSite(t)}
	s.setUp("new")
	for _, accident := range []struct {
		name   string
		happen func()
	}{
		{"wrong clock", s.wrongClock}, {"new subnet", s.newSubnet}, {"reinstallation", s.reinstallation}, {"power cut", s.powerCut}, {"theft", s.theft},
	} {
		if !t.Run(accident.name, func(t *testing.T) { s.t = t; accident.happen() }) {
			return
		}
	}
	s.t = t
	s.unload()
}

func (s *unattended) powerCut() {
	s.rig("cut", 1, 2, 3)
	second := time.After(10 * time.Minute)
	s.rig("boot", 1) // it returns only when the boot has ended
	s.refused(1, "curve-nbd health", "not mapped yet: db1")
	s.on(1, "if mountpoint /srv/db || systemctl is-active ledger; then exit 1; fi")
	<-second
	s.rig("boot", 3)
	s.verified(1)
	s.rig("boot", 2)
	s.recovered("a power cut", 1, 2, 3)
}

func (s *unattended) wrongClock() {
	s.on(1, `curve-nbd volume create small --size 64M; curve-nbd volume create removed --size 64M; curve-nbd volume rm removed
		curve-nbd backup target add local /var/backups/curve
		curve-nbd volume schedule set small --every 720h --keep-last 1; curve-nbd volume schedule set small --every 720h --keep-last 1 --to local
		curve-nbd mds transfer $(curve-nbd mds list | awk '/\.1:6700/ { print $1 }')`)
	s.awaitOn(1, "curve-nbd backup list local | grep -- -auto; curve-nbd volume snapshot list small | grep auto-; test -z \"$(curve-nbd task list | grep -w running)\"")
	const kept = "curve-nbd volume list --recycled; curve-nbd volume snapshot list small; curve-nbd backup list local"
	before := s.on(1, kept)
	whileWrong := func(lasts time.Duration) {
		end := time.After(lasts)
		s.awaitOn(2, "curve-nbd health --cluster | grep clock-skew")
		s.on(1, "curve-nbd mds list")
		s.verified(1)
		<-end
		s.on(1, fmt.Sprint("date -s @", time.Now().Unix())) // as NTP would
		s.recovered("a wrong clock", 1, 2, 3)
		if s.on(1, kept) != before {
			s.t.Fatalf("there was\n%s\nand there is\n%s", before, s.on(1, kept))
		}
	}
	s.on(1, "date -s '+365 days'")
	whileWrong(2 * time.Minute)
	// systemd itself sets a clock that is before its release, so a unit must set it back.
	s.on(1, `printf '%s\n' [Unit] DefaultDependencies=no Before=sysinit.target [Service] Type=oneshot 'ExecStart=/bin/date -s @600' >/etc/systemd/system/battery.service
		mkdir -p /etc/systemd/system/sysinit.target.wants; ln -s ../battery.service /etc/systemd/system/sysinit.target.wants/`)
	s.rig("halt", 1)
	s.rig("boot", 1)
	s.on(1, "test $(date +%Y) = 1970; rm /etc/systemd/system/sysinit.target.wants/battery.service")
	whileWrong(0)
}

func (s *unattended) newSubnet() {
	s.rig("halt", 1)
	s.rig("cut", 2, 3)
	s.host("scripts/machines.sh $0 move 10.9.0")
	s.subnet = "10.9.0."
	s.rig("boot", 1, 2, 3)
	s.refused(2, "curve-nbd doctor", "cluster readdress")
	for n := 1; n <= 3; n++ {
		s.on(n, "curve-nbd cluster readdress --mds 10.9.0.1,10.9.0.2,10.9.0.3")
	}
	s.recovered("a move to another subnet", 1, 2, 3)
}

// refusals counts the ports of n1 and n2 that refuse the certificates in a directory, and those of a new admin that
// the directory signs.
func (s *unattended) refusals(dir string) string {
	return strings.TrimSpace(s.on(2, fmt.Sprintf(`rm -f %[1]s/admin-*; curve-nbd mds list --tls-dir %[1]s --timeout 3s &>/dev/null || true
		for try in admin:6700 mds:6700 mds:6710 chunkserver:6711; do for n in 1 2; do
			file=%[1]s/${try%%:*}; sleep 2 | openssl s_client -connect %[2]s$n:${try#*:} -cert $file-cert.pem -key $file-key.pem 2>&1 | grep -m1 'alert bad certificate' || true
		done; done | wc -l`, dir, s.subnet)))
}

func (s *unattended) wantLockedOut(dir string) {
	s.await("all servers refuse the certificates in "+dir, func() bool { return s.refusals(dir) == "8" })
}

func (s *unattended) reinstallation() {
	const ports = "curve-nbd chunkserver list | awk '{ print $1, $3 }'"
	before := s.on(2, ports)
	s.on(3, "cp -r /etc/curve/tls former")
	s.rig("halt", 3)
	s.host("mkfs.ext4 -q -F $0/n3/ubda; rm $0/n3/boots")
	s.rig("boot", 3)
	s.on(3, "echo localhost >/etc/hostname; hostname localhost; dpkg -i new/*.deb; mkdir -p /srv/d1; echo /dev/ubdb /srv/d1 ext4 nofail 0 0 >>/etc/fstab; systemctl daemon-reload; mount /srv/d1")
	s.t.Log(s.join(3))
	s.recovered("a reinstallation", 1, 2, 3)
	if s.on(2, ports) != before {
		s.t.Errorf("the chunkservers were\n%s\nand are\n%s", before, s.on(2, ports))
	}
	s.on(2, "test $(curve-nbd mds list | grep -c :6700) = 3")
	s.wantLockedOut("former")
}

func (s *unattended) theft() {
	s.on(3, `cp -r /etc/curve/tls stolen; curve-nbd mds transfer $(curve-nbd mds list | awk '/\.3:6700/ { print $1 }')`)
	if refused := s.refusals("stolen"); refused != "0" {
		s.t.Fatalf("%s ports refuse a member", refused)
	}
	const gateway = "systemctl show --property MainPID curve-nbd"
	before := s.on(1, gateway)
	s.t.Log(s.on(2, "curve-nbd cluster remove-machine --stolen "+s.subnet+"3"))
	s.wantLockedOut("stolen")
	s.verified(1)
	if after := s.on(1, gateway); after != before {
		s.t.Errorf("the lockout has restarted a gateway that stays: it had %s, and has %s", before, after)
	}
	s.rig("cut", 3)
	s.prepare("new", 4)
	s.join(4)
	s.recovered("a theft", 1, 2, 4)
}

// lastRelease is version 0.5.0.
const lastRelease = "fd42391a"

var _ = tier.Add(TestMachinesUpgradeFromTheLastRelease, tier.Machines)

// TestMachinesUpgradeFromTheLastRelease follows docs/guide/upgrade.md. It needs the history of the repository.
func TestMachinesUpgradeFromTheLastRelease(t *testing.T) {
	s := &unattended{site: newSite(t)}
	s.host("git clone -q -n . $0/source && git -C $0/source checkout -q %s && COMPRESSION=none $0/source/scripts/deb.sh $0/old", lastRelease)
	s.setUp("old")
	for _, n := range []int{3, 1, 2} {
		s.on(n, "dpkg -i new/*.deb; curve-nbd cluster restart")
		s.healthy(fmt.Sprint("the upgrade of n", n), 3)
	}
	s.recovered("the upgrade", 1, 2, 3)
	s.on(2, "curve-nbd doctor | grep -F \"everything runs $(dpkg-query -W -f '${Version}' curve-nbd)\"")
	s.refused(3, "curve-nbd map db1", "open by")
	s.rig("cut", 1)
	s.rig("boot", 1)
	s.recovered("a power cut after the upgrade", 1, 2, 3)
	s.unload()
}

var _ = tier.Add(TestMachinesKeepWhatRanThroughARemovalOfThePackage, tier.Machines)

// TestMachinesKeepWhatRanThroughARemovalOfThePackage has one machine, with its volumes in a directory.
func TestMachinesKeepWhatRanThroughARemovalOfThePackage(t *testing.T) {
	s := newSite(t)
	s.prepare("new", 1)
	const runs = "systemctl is-active curve-nbd curve-nbd-map; curve-nbd status -o json | grep -w \"pid\\\": $(systemctl show -P MainPID curve-nbd)\"; "
	s.on(1, "curve-nbd volume create db --size 64M; curve-nbd map db --boot; echo kept >/dev/curve/db")
	s.on(1, "dpkg -r curve-nbd; test ! -e /dev/curve/db; dpkg -i new/*.deb; "+runs+"head -c 4 /dev/curve/db | grep kept")
	s.on(1, "systemctl stop curve-nbd-map curve-nbd; dpkg -i new/*.deb; if systemctl is-active curve-nbd; then exit 1; fi")
	s.on(1, "curve-nbd map db; systemctl start curve-nbd-map; "+runs)
	s.on(1, "dpkg -P curve-nbd; test ! -e /etc/curve; dpkg -i new/*.deb; "+runs+"curve-nbd map db; head -c 4 /dev/curve/db | grep kept")
}
