package site

import (
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

func TestDeviceIsAsSlowAsItsSlowestDisk(t *testing.T) {
	sys := tree(t, map[string]string{
		"nvme0n1/queue/rotational": "0\n", "sda/queue/rotational": "1\n", "sda/sda1/partition": "1", "sdb/queue/rotational": "0\n", "vda/queue/rotational": "1\n",
		"md0/slaves/nvme0n1": "->nvme0n1", "md0/slaves/sda1": "->sda/sda1", "md0/slaves/sdb": "->sdb",
		"dm-0/slaves/nvme0n1": "->nvme0n1", "dm-1/slaves/vda": "->vda", "dm-1/queue/rotational": "1\n", "dm-2/slaves/dm-2": "->dm-2",
	})
	for device, want := range map[string]backend.Medium{
		"nvme0n1": backend.SSD, "dm-0": backend.SSD, "sda/sda1": backend.HDD, "md0": backend.HDD, "vda": "", "dm-1": "", "dm-2": "", "gone": "",
	} {
		if got := mediumOf(sys+"/"+device, maxStacked); got != want {
			t.Errorf("%s is %q, want %q", device, got, want)
		}
	}
}
