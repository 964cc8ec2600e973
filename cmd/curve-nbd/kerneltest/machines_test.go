package kerneltest

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestMachinesMakeACluster, tier.Machines)

// TestMachinesMakeACluster follows docs/guide/cluster.md.
func TestMachinesMakeACluster(t *testing.T) {
	s := newCrowdedSite(t)
	s.prepare("new", 1, 2, 3)
	s.refused(1, "curve-nbd cluster init --disk /srv/d1 --address n1", "127.0.1.1")
	printed := s.on(1, "useradd -m alice; curve-nbd cluster init --disk /srv/d1 --control-group alice")
	lines := regexp.MustCompile(`(curve-nbd cluster join --disk /srv/d1)\n(\S+)`).FindStringSubmatch(printed)
	join := "echo " + lines[2] + " | " + lines[1]
	s.on(2, join)
	s.on(3, join+" --zone rack-2")
	s.on(1, "setpriv --reuid alice --regid alice --init-groups env HOME=/home/alice curve-nbd volume create large --size 1T")
	s.refused(1, "setpriv --reuid nobody --regid nogroup --clear-groups curve-nbd volume list", "sudo")
	s.load(1)
	s.load(2)
	s.healthy("the set-up", 3)
	t.Log(s.on(3, "curve-nbd doctor; curve-nbd gateway list; test $(pgrep -c -u curve-nbd) = 2"))
	s.refused(3, "curve-nbd cluster leave", "add the replacement first")

	for n := 1; n <= 3; n++ {
		s.rig("halt", n)
		s.verified(n%2 + 1)
		s.rig("boot", n)
		s.healthy(fmt.Sprint("a reboot of n", n), 3)
	}

	s.rig("cut", 3)
	s.host("mv $0/n3/ubdb $0/n3/away")
	s.rig("boot", 3)
	s.refused(3, "curve-nbd doctor", "mount its disk")
	s.refused(3, "curve-nbd cluster add-disk /srv/d1", "is not mounted")
	s.on(3, `test -z "$(ls -A /srv/d1)"; journalctl -u 'curve-nbd-chunkserver@*' | grep 'is not mounted'; curve-nbd chunkserver list | grep -w down`)
	s.verified(1, 2)
	s.rig("halt", 3)
	s.host("mv $0/n3/away $0/n3/ubdb")
	s.rig("boot", 3)
	s.healthy("a power cut and a boot without the disk", 3)

	s.on(2, "systemctl stop curve-nbd-chunkserver@srv-d1; umount /srv/d1; mkfs.ext4 -q -F /dev/ubdb; mount /srv/d1; curve-nbd cluster add-disk /srv/d1")
	s.healthy("a replaced disk", 3)

	s.on(2, mountDisk("ubdc", "/srv/disk-2")+"; curve-nbd cluster add-disk /srv/disk-2")
	s.healthy("a second disk", 4)
	s.on(2, "dpkg -i new/*.deb; curve-nbd cluster restart")
	s.on(2, "curve-nbd cluster remove-disk /srv/disk-2")

	// System calls are so slow in these guests that the heartbeats of four can use up two processors. So only the steps
	// that need a fourth machine run with one.
	s.prepare("new", 4)
	join = "curve-nbd cluster join " + strings.TrimSpace(s.on(3, "curve-nbd cluster token"))
	s.on(4, join+" --disk /srv/d1")
	if status := s.healthy("a fourth machine", 4); len(status.MDS) != 3 {
		t.Errorf("MDS: %v", status.MDS)
	}
	s.on(3, "curve-nbd cluster leave; cmp /etc/curve/curve-nbd.yaml /usr/share/curve-nbd/curve-nbd.yaml; curve-nbd health; dpkg -P curve-nbd; test ! -e /etc/curve")
	s.on(4, join)
	if status := s.healthy("the fourth machine has replaced the third", 3); len(status.MDS) != 3 {
		t.Errorf("MDS: %v", status.MDS)
	}
	s.unload()
}
