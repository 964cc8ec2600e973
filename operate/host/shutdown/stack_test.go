package shutdown

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/testkit"
)

// tower has, from the top: swap on a loop device on a file of ext4 on LUKS on LVM on md on a partition of nbd1. Each
// row is a command, and the line of a file that it removes.
var tower = [][3]string{
	{"swapoff /dev/loop0", "proc/swaps", "/dev/loop0 partition 1 0 -2"},
	{"losetup --detach /dev/loop0", "sys/class/block/loop0/loop/backing_file", "/my db/image"},
	{"umount --all-targets --recursive /dev/mapper/vault", "proc/1/mountinfo", `3 1 253:1 / /my\040db rw - ext4 /dev/mapper/vault rw`},
	{"dmsetup remove -- vault", "sys/class/block/dm-0/holders/dm-1", ""},
	{"dmsetup remove -- vg-lv", "sys/class/block/md0/holders/dm-0", ""},
	{"mdadm --stop /dev/md0", "sys/class/block/nbd1p1/holders/md0", ""},
}

// machineWith has some rows beside a root file system, swap files and a mount of nbd10 that must stay.
func machineWith(t *testing.T, rows [][3]string) *Stack {
	root := t.TempDir()
	files := map[string]string{
		"proc/swaps":       "Filename Type Size Used Priority\n/my\\040dbx/swap file 1 0 -3\n",
		"proc/1/mountinfo": "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 43:160 / /other rw - ext4 /dev/nbd10 rw\n",

		"sys/class/block/nbd1/nbd1p1/dev": "43:17\n", "sys/class/block/dm-0/dm/name": "vg-lv\n",
		"sys/class/block/dm-1/dm/name": "vault\n", "sys/class/block/dm-1/dev": "253:1\n",
	}
	for _, row := range rows {
		files[row[1]] += row[2] + "\n"
	}
	for name, text := range files {
		path := filepath.Join(root, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	linked := os.Symlink("1", root+"/proc/self")
	m, err := read(root)
	if err = errors.Join(linked, err); err != nil {
		t.Fatal(err)
	}
	return m
}

func TestLayersGoFromTheTopOnceTheirUsersHaveEnded(t *testing.T) {
	for testTimeout, wantLeft := range map[time.Duration]int{time.Minute: 0, time.Second: 4} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
			defer cancel()
			left, began, busy := tower, time.Now(), errors.New("target is busy")
			err := takeDown(ctx, "/dev/nbd1", func() (*Stack, error) { return machineWith(t, left), nil }, func(_ context.Context, command []string) error {
				if got := strings.Join(command, " "); got != left[0][0] {
					t.Fatalf("%q ran before %q", got, left[0][0])
				} else if command[0] == "umount" && time.Since(began) < 2*time.Second {
					return busy
				}
				left = left[1:]
				return nil
			})
			if len(left) != wantLeft || errors.Is(err, busy) != (wantLeft > 0) || wantLeft == 0 && err != nil {
				t.Errorf("within %v: %d layers are left: %v", testTimeout, len(left), err)
			}
		})
	}
}

func TestNothingGoesWhereTheRootFileSystemIsOnTop(t *testing.T) {
	m := machineWith(t, append(slices.Clone(tower), [3]string{"", "sys/class/block/dm-0/dev", "8:1"}))
	err := takeDown(t.Context(), "/dev/nbd1", func() (*Stack, error) { return m, nil }, func(_ context.Context, command []string) error {
		t.Fatalf("%q ran", command)
		return nil
	})
	if err == nil {
		t.Error("no error")
	}
}

func TestSwapIsAProblemThroughAllLayers(t *testing.T) {
	testkit.ExpectProblem(t, machineWith(t, tower).SwapProblems("/dev/nbd1", "db"), problem.SwapOnVolume, "db")
	if found := machineWith(t, tower[1:]).SwapProblems("/dev/nbd1", "db"); found != nil {
		t.Errorf("swap on another disk: %v", found)
	}
}

func TestBtrfsIsOnEachOfItsDevices(t *testing.T) {
	m := machineWith(t, [][3]string{
		{"", "proc/1/mountinfo", "4 1 0:44 / /b rw - btrfs /dev/curve/first rw"},
		{"", "sys/fs/btrfs/id/devices/nbd2"}, {"", "sys/fs/btrfs/id/devices/nbd3"}, {"", "dev/curve/other"},
	})
	if err := os.Symlink("../nbd2", m.root+"/dev/curve/first"); err != nil {
		t.Fatal(err)
	}
	for _, device := range []string{"/dev/nbd2", "/dev/nbd3"} {
		if got := m.On(device); !slices.Equal(got, []layer{{layerMount, "/dev/curve/first", true}}) {
			t.Errorf("on %s: %v", device, got)
		}
	}
}
