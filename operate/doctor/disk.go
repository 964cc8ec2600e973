package doctor

import (
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/host/site"
)

const (
	// slowSync is slower than an SSD with power-loss protection, and about as slow as a hard disk without a write
	// cache.
	slowSync   = 10 * time.Millisecond
	syncRounds = 21
	syncBudget = 2 * time.Second
	// littleSpace is about what a chunkserver takes without any data.
	littleSpace = 3 << 30
)

// Disk checks the file system of an existing directory.
func Disk(table site.Mounts, dir string) Report {
	return Report{fileSystem(table.Of(dir), dir), space(dir), syncLatency(dir)}
}

func fileSystem(m site.Mount, dir string) Finding {
	f := found("file system", "%s is on %s, mounted on %s", dir, m.Type, m.Point)
	_, readOnly := m.Options["ro"]
	switch {
	case m.Type == "tmpfs" || m.Type == "ramfs":
		return f.but(Failed, "a reboot loses everything in it; use a disk with ext4, XFS or btrfs")
	case readOnly:
		return f.but(Failed, "it is read-only; look for disk errors with dmesg, and mount it for writing")
	case m.UnsafeOption() != "":
		return f.but(Failed, "a power cut can lose acknowledged writes; mount it without nobarrier and data=writeback")
	case !slices.Contains([]string{"ext4", "xfs", "btrfs"}, m.Type):
		return f.but(Warning, "only ext4, XFS and btrfs are tested")
	}
	return f
}

func space(dir string) Finding {
	var s unix.Statfs_t
	if err := unix.Statfs(dir, &s); err != nil {
		return found("free space", "%s: %v", dir, err).but(Failed, "check the disk")
	}
	free, size := int64(s.Bavail)*int64(s.Bsize), int64(s.Blocks)*int64(s.Bsize)
	f := found("free space", "%s has %s of %s free", dir, plain.Size(free), plain.Size(size))
	if free < max(littleSpace, size/100*15) {
		return f.but(Warning, "keep 15 % and at least 3 GiB free")
	}
	return f
}

func syncLatency(dir string) Finding {
	const check = "sync latency"
	median, err := timeSyncs(dir)
	switch {
	case errors.Is(err, fs.ErrPermission):
		return found(check, "not measured in %s", dir).but(Warning, "run this as root")
	case errors.Is(err, errors.ErrUnsupported):
		return found(check, "not measured in %s", dir).but(Warning, "its file system has no temporary files; measure it with fio")
	case err != nil:
		return found(check, "%v", err).but(Failed, "look for disk errors with dmesg")
	}
	f := found(check, "a synced 4 KiB write in %s takes %v", dir, median.Round(10*time.Microsecond))
	if median > slowSync {
		return f.but(Warning, "every write to a cluster waits that long; use an SSD with power-loss protection")
	}
	return f
}

// timeSyncs overwrites and syncs a block, as the raft log does. The file has no name, because a server refuses a data
// directory with an unknown file in it.
func timeSyncs(dir string) (median time.Duration, err error) {
	file, err := os.OpenFile(dir, os.O_WRONLY|unix.O_TMPFILE|unix.O_DSYNC, 0o600)
	if err != nil {
		return 0, err
	}
	defer file.Close()
	block := make([]byte, 4096)
	var times []time.Duration
	for end := time.Now().Add(syncBudget); len(times) == 0 || len(times) < syncRounds && time.Now().Before(end); {
		rand.Read(block)
		begin := time.Now()
		if _, err := file.WriteAt(block, 0); err != nil {
			return 0, err
		}
		times = append(times, time.Since(begin))
	}
	slices.Sort(times)
	return times[len(times)/2], nil
}
