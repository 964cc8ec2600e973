package e2e

import (
	"bytes"
	"net"
	"os"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/nvme/nvmetest"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

const subsystemName = "nqn.2026-12.io.curve:DB"

// addSubsystem offers a new volume to any host.
func (g *gateway) addSubsystem(volume, size string) {
	g.t.Helper()
	g.must("volume", "create", volume, "--size", size)
	g.must("target", "create", subsystemName)
	g.must("lun", "add", subsystemName, volume)
	g.must("acl", "add", subsystemName, "any")
}

func attachNVMe(t *testing.T, address string) *nvmetest.Queue {
	t.Helper()
	c, err := nvmetest.Host{Address: address, Subsystem: subsystemName}.Attach(1)
	must(t, err)
	t.Cleanup(c.Close)
	return c.Queues[1]
}

var _ = tier.Add(TestLifeOfASubsystem, tier.Quick)

func TestLifeOfASubsystem(t *testing.T) {
	t.Parallel()
	t.Run("in a directory", func(t *testing.T) {
		lifeOfASubsystem(t, []string{"--data-dir", t.TempDir()}, "db")
	})
	t.Run("on CurveBS", func(t *testing.T) {
		u := newCurveUser(t)
		lifeOfASubsystem(t, u.flags(t.TempDir()), u.name+"/db")
	})
}

func lifeOfASubsystem(t *testing.T, flags []string, volume string) {
	const iqn = "iqn.2026-12.io.curve:db"
	address, data := freeAddress(t), bytes.Repeat([]byte("data"), 128*33)
	flags = append(flags, "--nvme-listen", address, "--replace")
	g := serve(t, nil, flags...)
	g.addSubsystem(volume, "10G")
	g.must("target", "create", iqn)
	_, err := attachNVMe(t, address).Do(nvmetest.Write(1, 5<<30+512, data))
	must(t, err)
	if status := g.must("status", "-o", "json"); !strings.Contains(status, nvmetest.DefaultName) || !strings.Contains(status, address) {
		t.Errorf("the status lacks the host or the listener: %s", status)
	}
	if units := g.must("lun", "list", "-o", "json"); !strings.Contains(units, subsystemName) {
		t.Errorf("the name has changed its case: %s", units)
	}
	for cure, args := range map[string][]string{
		"iSCSI reservations":    {"lun", "add", iqn, volume},
		"--force":               {"target", "rm", subsystemName},
		"use nqn.YYYY-MM":       {"acl", "add", subsystemName, iqn},
		"--nvme-portal-group 1": {"serve", "--memory", "--nvme-listen", address, "--iscsi-portal-group", "64"},
	} {
		if o := g.cli(args...); o.code == 0 || !strings.Contains(o.stderr, cure) {
			t.Errorf("%q: %+v", args, o)
		}
	}
	serveAt(t, g.control, nil, flags...)
	got := make([]byte, len(data))
	if _, err = attachNVMe(t, address).Do(nvmetest.Read(1, 5<<30+512, got)); err != nil || !bytes.Equal(got, data) {
		t.Errorf("the successor reads other data, or fails: %v", err)
	}
}

// nvmeFlags are the guide's flags of nvme-cli for an address.
func nvmeFlags(address string) string {
	host, port, _ := net.SplitHostPort(address)
	return "-t tcp -a " + host + " -s " + port + " --ctrl-loss-tmo=-1 --reconnect-delay=1"
}

func TestLinuxUsesASubsystemAsTheGuideSays(t *testing.T) {
	t.Parallel()
	h, address := bootLinuxHost(t), freeAddress(t)
	flags := []string{"--data-dir", t.TempDir(), "--nvme-listen", address, "--replace"}
	g, host := serve(t, nil, flags...), h.must("cat /etc/nvme/hostnqn")
	g.addSubsystem("db", "256M")
	h.must("nvme discover %s | grep %s", nvmeFlags(address), subsystemName)
	h.must("nvme connect-all %s", nvmeFlags(address))
	h.until("test -b /dev/nvme0n1 -o -b /dev/nvme1n1")
	h.must("nvme disconnect -n %s", subsystemName)

	h.must("nvme gen-dhchap-key >host.key && nvme gen-dhchap-key --hmac=2 --nqn=%s >subsystem.key", subsystemName)
	g.must("chap", "set", subsystemName, "--user", host, "--secret-file", h.dir+"/host.key")
	g.must("chap", "set", subsystemName, "--user", subsystemName, "--secret-file", h.dir+"/subsystem.key", "--mutual")
	g.must("acl", "add", subsystemName, host)
	g.must("acl", "rm", subsystemName, "any")
	connect := "nvme connect " + nvmeFlags(address) + " -n " + subsystemName
	for reason, options := range map[string]string{
		"left instead of authenticating": "",
		"the secret is wrong":            "--dhchap-secret=$(nvme gen-dhchap-key)",
		"has rejected the subsystem":     "--dhchap-secret=$(<host.key) --dhchap-ctrl-secret=$(nvme gen-dhchap-key)",
		"not on the access list":         "--dhchap-secret=$(<host.key) --hostnqn=nqn.2026-12.io.curve:stranger",
	} {
		h.must("! %s %s", connect, options)
		g.awaitLog(reason)
	}
	printed := g.must("volume", "attach-info", "db", "--via", "nvme", "--credentials", "host.key")
	h.must("%s && nvme disconnect -n %s | grep '1 controller'", strings.ReplaceAll(strings.TrimSpace(printed), "\n", " && "), subsystemName)
	_, port, _ := net.SplitHostPort(address)
	request := strings.NewReplacer("\\\n", "", "4420", port, "nqn.2026-12.io.curve:db", subsystemName).Replace(guideBlock(t, "nvme.md", `echo "transport`))
	h.must("%s && nvme disconnect -n %s | grep '1 controller'", strings.TrimSpace(request), subsystemName)
	h.must("%s --dhchap-secret=$(<host.key) --dhchap-ctrl-secret=$(<subsystem.key) --hdr-digest --data-digest", connect)
	h.until("disk=$(echo /dev/nvme?n1) && test -b $disk")
	h.must("grep -x 3 /sys/class/nvme/*/queue_count && mkfs.ext4 -q $disk && mount $disk /mnt")

	h.startLoad()
	g.must("lun", "resize", subsystemName, "db", "512M")
	h.until("test $(blockdev --getsize64 $disk) = %d", 512<<20)
	h.must("resize2fs $disk")
	g = serveAt(t, g.control, nil, flags...)
	h.progress()
	t.Logf("the longest IO across serve --replace took %v", h.endLoad())

	h.must("fio --name=large --filename=/mnt/large --size=32M --rw=write --bs=2M --ioengine=libaio --iodepth=8 --direct=1 --verify=crc32c --end_fsync=1")
	h.must("block=$(debugfs -R 'bmap large 0' $disk 2>/dev/null) size=$(stat -fc %%S /mnt) && rm /mnt/large && sync && fstrim /mnt")
	h.must("dd if=$disk iflag=direct,skip_bytes skip=$((block * size / 4096 * 4096 + 4096)) bs=64k count=1 status=none | cmp -n 64k - /dev/zero")
	h.checkFileSystem("$disk")

	g.must("volume", "snapshot", "create", "db@first")
	g.must("lun", "add", subsystemName, "db@first")
	h.until("test -b /dev/nvme?n2")
	h.must("test $(blockdev --getro /dev/nvme?n2) = 1")
	g.must("lun", "rm", subsystemName, "2", "--force")
	h.until("! test -b /dev/nvme?n2")
}

// guideBlock returns the block of a guide that begins with some text, so that tests use the settings that users do.
func guideBlock(t *testing.T, guide, begins string) string {
	text, err := os.ReadFile("../../../docs/guide/" + guide)
	must(t, err)
	_, rest, found := strings.Cut(string(text), "\n"+begins)
	rest, _, _ = strings.Cut(rest, "```")
	if !found {
		t.Fatalf("%s has no %q", guide, begins)
	}
	return begins + rest
}
