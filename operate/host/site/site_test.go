package site

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// tree makes files. A text that begins with "->" makes a link to that path of the tree.
func tree(t *testing.T, files map[string]string) string {
	root := Resolve(t.TempDir())
	for name, text := range files {
		path := filepath.Join(root, name)
		err := os.MkdirAll(filepath.Dir(path), 0o755)
		if target, isLink := strings.CutPrefix(text, "->"); err == nil && isLink {
			err = os.Symlink(filepath.Join(root, target), path)
		} else if err == nil {
			err = os.WriteFile(path, []byte(text), 0o644)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return root
}

func TestDisksAreNamedByDeviceAndSerialNumber(t *testing.T) {
	sys := tree(t, map[string]string{
		"devices/vda/serial": "VIRT1", "devices/vda/vda1/partition": "1", "dev/block/254:1": "->devices/vda/vda1",
		"devices/nvme0n1/device/serial": "  NVME1   \n", "dev/block/259:0": "->devices/nvme0n1", "class/block/nvme0n1": "->devices/nvme0n1",
		"devices/sdb/device/vpd_pg80": "\x00\x80\x00\x41 SCSI1\x00", "devices/sdb/sdb2/partition": "2", "dev/block/8:16": "->devices/sdb",
		"devices/dm-0/slaves/nvme0n1": "->devices/nvme0n1", "devices/dm-0/slaves/sdb2": "->devices/sdb/sdb2", "dev/block/253:0": "->devices/dm-0",
		"devices/dm-1/slaves/dm-1": "->devices/dm-1", "dev/block/253:1": "->devices/dm-1",
		"devices/sdc/device/vpd_pg80": "\x00", "dev/block/8:32": "->devices/sdc",
		"devices/sdd/serial": "A\x1b\n\xffB", "dev/block/8:48": "->devices/sdd",
	})
	for name, c := range map[string]struct{ source, numbers, device, serial string }{
		"a partition of virtio":    {"/dev/vda1", "254:1", "/dev/vda1", "VIRT1"},
		"the kernel's root":        {"/dev/root", "254:1", "/dev/vda1", "VIRT1"},
		"NVMe":                     {"/dev/nvme0n1", "259:0", "/dev/nvme0n1", "NVME1"},
		"SCSI":                     {"/dev/sdb", "8:16", "/dev/sdb", "SCSI1"},
		"LVM on two disks":         {"/dev/mapper/vg-a", "253:0", "/dev/mapper/vg-a", "NVME1 SCSI1"},
		"btrfs":                    {"/dev/nvme0n1", "0:41", "/dev/nvme0n1", "NVME1"},
		"a device on itself":       {"/dev/dm-1", "253:1", "/dev/dm-1", ""},
		"a page that is cut short": {"/dev/sdc", "8:32", "/dev/sdc", ""},
		"unprintable characters":   {"/dev/sdd", "8:48", "/dev/sdd", "AB"},
		"not in sysfs":             {"/dev/sdz", "65:0", "/dev/sdz", ""},
		"no device":                {"tmpfs", "0:20", "", ""},
	} {
		if device, serial := deviceOf(sys, Mount{Source: c.source, Device: c.numbers}); device != c.device || serial != c.serial {
			t.Errorf("%s: device %q with serial number %q", name, device, serial)
		}
	}
}

func TestSiteTellsHowAServerWasInstalled(t *testing.T) {
	root := tree(t, map[string]string{"play/cluster.json": "{}"})
	data, played := root+"/d1/curve-nbd", root+"/play/cs1"
	for name, c := range map[string]struct {
		config, dir string
		env         map[string]string
		want        Site
	}{
		"a chunkserver of the package": {serversDir + "/chunkserver-d1.yaml", data, nil, Site{Machine: "n1", Setup: Package, Unit: "curve-nbd-chunkserver@d1.service", Dir: data, Disk: root + "/d1"}},
		"an MDS of the package":        {serversDir + "/mds.yaml", data, nil, Site{Machine: "n1", Setup: Package, Unit: "curve-nbd-mds.service", Dir: data, Disk: data}},
		"a gateway of the package":     {gatewayFile, "", map[string]string{"NOTIFY_SOCKET": "x"}, Site{Machine: "n1", Setup: Package, Unit: "curve-nbd.service"}},
		"a pod": {"", data, map[string]string{"CHART_NAMESPACE": "ns", "NODE": "node7", "CHART_DATA_DIR": "/mnt/a"},
			Site{Machine: "node7", Setup: Chart, Namespace: "ns", Dir: data, Disk: "/mnt/a"}},
		"a playground":          {"", played, nil, Site{Machine: "n1", Setup: Playground, Dir: played, Disk: played}},
		"by hand":               {root + "/chunkserver-d1.yaml", data, nil, Site{Machine: "n1", Setup: ByHand, Dir: data, Disk: data}},
		"by hand, without data": {"", "", nil, Site{Machine: "n1", Setup: ByHand}},
	} {
		got := surroundings{host: "n1", env: func(key string) string { return c.env[key] }, sys: root}.find(c.config, c.dir)
		if got != c.want || Decode(got.Encode()) != got {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

func TestDamagedSiteIsUnknown(t *testing.T) {
	for _, data := range []string{"", `{"machine":"n1","disk":7}`, string(Site{Machine: strings.Repeat("n", maxEncoded)}.Encode())} {
		if got := Decode([]byte(data)); got != (Site{}) {
			t.Errorf("%.30q: %+v", data, got)
		}
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(Site{Machine: "n1", Setup: Package, Disk: "/d1"}.Encode())
	f.Fuzz(func(t *testing.T, data []byte) {
		if s := Decode(data); len(s.Encode()) <= maxEncoded && Decode(s.Encode()) != s {
			t.Errorf("%+v does not survive its encoding", s)
		}
	})
}
