package embedded

import (
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/storage/disk"
)

// ballastName is a file that holds space for the metadata, and has no content.
//
// On a file system that copies on write, every change of the metadata needs free space, even if its file was
// preallocated. The reserve alone does not protect that space, because other programs ignore it. So the ballast is
// deleted when the disk is nearly full. That frees nothing if a snapshot of the file system includes it.
const ballastName = "ballast"

// maxBallast is enough for hundreds of changes of the metadata.
const maxBallast = 16 << 20

// maintainBallast creates the ballast while the disk has room, and deletes it when the disk is nearly full. Errors are
// ignored, because the next call tries again.
func (d *dataDir) maintainBallast() {
	if d.readOnly || !disk.OS().MayCopy(d.path) {
		return
	}
	space, err := disk.SpaceOf(d.path)
	if err != nil || space.Total == 0 {
		return
	}
	path := filepath.Join(d.path, ballastName)
	// The ballast is at most half of the reserve. So deleting it does not make room for chunks.
	size := min(space.Total/disk.ReserveShare/2, maxBallast)
	info, err := os.Lstat(path)
	switch exists := err == nil && info.Size() > 0; {
	case exists && space.Free < size/2:
		if os.Remove(path) == nil {
			_ = disk.OS().SyncAll(d.path) // btrfs frees the space with its next commit
		}
	case !exists && space.Free > 4*size:
		f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
		if err != nil {
			return
		}
		defer f.Close()
		if unix.Fallocate(int(f.Fd()), 0, 0, size) != nil {
			_ = os.Remove(path)
		}
	}
}
