package csidriver

import (
	"regexp"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
)

func FuzzRequestsGiveValidIDsAndSizes(f *testing.F) {
	f.Add(strings.Repeat("../é@", 30), "iops", "5k", int64(1), int64(0))
	f.Add("a", reservedPrefix+"pvc/name", strings.Repeat("n", 253), int64(0), int64(5000))
	f.Fuzz(func(t *testing.T, name, key, value string, required, limit int64) {
		parameters := map[string]string{key: value}
		id := volumeName(strings.Repeat("d", maxDirectory), &csi.CreateVolumeRequest{Name: name, Parameters: parameters}) +
			"@" + snapshotName(&csi.CreateSnapshotRequest{Name: name, Parameters: parameters})
		if len(id) > 128 || !regexp.MustCompile(`^d+/[\w.-]+@[\w.-]+$`).MatchString(id) {
			t.Errorf("ID %q", id)
		}
		c, _ := parseClass(parameters)
		asked := &csi.CapacityRange{RequiredBytes: required, LimitBytes: limit}
		if size, err := sizeWithin(asked, c.leastSize(nil), 4096); err == nil && (size <= 0 || size%4096 != 0 || !fits(size, asked)) {
			t.Errorf("%d for %v", size, asked)
		}
	})
}
