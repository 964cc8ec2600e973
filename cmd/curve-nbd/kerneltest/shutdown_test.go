package kerneltest

import (
	"os"
	"strings"
	"testing"
)

// lateWriter starts a service that knows nothing of mounts, and writes a file some seconds after it was told to stop.
func lateWriter(t *testing.T, dir, then string) {
	t.Helper()
	must(t, "systemd-run", "-q", "--service-type=exec", "--working-directory="+dir, "-p", "ExecStop=/bin/sh -c 'sleep 5; echo last >file; "+then+"'", "sleep", "infinity")
}

const (
	openVault = "modprobe -a dm-crypt xts; cryptsetup open --key-file /etc/vault.key /dev/stacked/lv vault"
	// serveBeside is a gateway that the package's units do not know, like one in a login session. systemd stops it at once.
	serveBeside = "systemd-run -q --service-type=notify -p SendSIGHUP=yes curve-nbd serve --config /dev/null --data-dir /var/lib/beside --control unix:/run/beside/c"
	mapBeside   = "curve-nbd map --control unix:/run/beside/c beside"
)

// testStacksBeforeShutdown leaves ext4 on LUKS on LVM in use, and a device of another gateway.
func testStacksBeforeShutdown(t *testing.T) {
	dev := packaged(t).device("stacked", "96M")
	must(t, "sh", "-exc", `modprobe dm-mod; vgcreate stacked `+dev+`; lvcreate -y -L 64M -n lv stacked; echo key >/etc/vault.key
		cryptsetup luksFormat -q --pbkdf pbkdf2 --pbkdf-force-iterations 1000 --key-file /etc/vault.key /dev/stacked/lv
		`+openVault+`; mkfs.ext4 -q /dev/mapper/vault; mkdir -p /srv/vault /srv/beside; mount /dev/mapper/vault /srv/vault
		`+serveBeside+`; curve-nbd volume create --control unix:/run/beside/c beside 64M
		mkfs.ext4 -q $(`+mapBeside+`); mount /dev/curve/beside /srv/beside`)
	lateWriter(t, "/srv/vault", "true")
	lateWriter(t, "/srv/beside", "true")
}

func testStacksAfterBoot(t *testing.T) {
	packaged(t).ok("map", "stacked")
	must(t, "sh", "-exc", "modprobe dm-mod; vgchange -ay stacked; "+openVault+"; "+serveBeside+"; "+mapBeside)
	for _, dev := range []string{"/dev/mapper/vault", "/dev/curve/beside"} {
		if strings.Contains(must(t, "dumpe2fs", "-h", dev), "needs_recovery") {
			t.Errorf("%s was not unmounted", dev)
		}
		if got := must(t, "debugfs", "-R", "cat file", dev); got != "last\n" {
			t.Errorf("the last write to %s is %q", dev, got)
		}
	}
	packaged(t).ok("unmap", "--unmount", "stacked")
	must(t, "curve-nbd", "unmap", "--control", "unix:/run/beside/c", "beside")
}

// testClusterGoesAway leaves a file system in use whose cluster ends with this test. The guest must still power off.
func testClusterGoesAway(t *testing.T) {
	g, conf := startOnCurveBS(t)
	g.create("away", "10G")
	dev := packaged(t).ok("map", "cbd:pool//away_alice_:"+conf)
	if err := os.WriteFile("/etc/fstab", []byte(dev+" /mnt ext4 _netdev 0 0\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	must(t, "sh", "-exc", "mkfs.ext4 -q "+dev+" 16M; systemctl daemon-reload; systemctl start mnt.mount")
	lateWriter(t, "/mnt", "sync file")
}
