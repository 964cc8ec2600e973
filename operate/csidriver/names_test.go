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
	f.Add("a://b@c", "encrypted", "true", int64(1<<63-1), int64(1<<63-1))
	f.Fuzz(func(t *testing.T, name, key, value string, required, limit int64) {
		parameters := map[string]string{key: value}
		id := volumeName(strings.Repeat("d", maxDirectory), &csi.CreateVolumeRequest{Name: name, Parameters: parameters}) +
			"@" + snapshotName(&csi.CreateSnapshotRequest{Name: name, Parameters: parameters})
		if len(id) > 128 || !regexp.MustCompile(`^d+/[\w.-]+@[\w.-]+$`).MatchString(id) {
			t.Errorf("ID %q", id)
		}
		b := backupID{strings.Repeat("t", maxTarget), strings.Split(id, "@")[0], backupMark + hashOf(name)}
		if back, _ := parseBackupID(b.String()); back != b || len(b.String()) > 128 {
			t.Errorf("ID %q", b)
		}
		if b, is := parseBackupID(name); is && b.String() != name {
			t.Errorf("%q is read as %q", name, b)
		}
		c, _ := parseClass(parameters)
		asked := &csi.CapacityRange{RequiredBytes: required, LimitBytes: limit}
		if size, err := sizeWithin(asked, c.header(), c.leastSize(nil), 4096); err == nil && (size <= c.header() || size%4096 != 0 || !fits(size-c.header(), asked)) {
			t.Errorf("%d for %v", size, asked)
		}
	})
}
