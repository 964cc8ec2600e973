package image

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/need"
)

func inGzip(data []byte) []byte {
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	w.Write(data)
	w.Close()
	return packed.Bytes()
}

func inTar(name string, data []byte) []byte {
	var packed bytes.Buffer
	w := tar.NewWriter(&packed)
	w.WriteHeader(&tar.Header{Name: name, Size: int64(len(data))})
	w.Write(data)
	w.Close()
	return packed.Bytes()
}

// diskOf returns the disk that a file with this name and content gives.
func diskOf(t *testing.T, name string, content []byte) ([]byte, error) {
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
	i, err := Open(t.Context(), path, OpenOptions{})
	if err != nil {
		return nil, err
	}
	defer i.Close(context.Background())
	if err := i.Verify(t.Context(), Options{}); err != nil {
		return nil, err
	}
	disk := make([]byte, i.Size())
	return disk, i.source.ReadAt(t.Context(), disk, 0)
}

func diskBeginningWith(head []byte) []byte {
	return append(slices.Clip(head), make([]byte, 4<<20-len(head))...)
}

func TestFileNamedRawIsNeverInterpreted(t *testing.T) {
	for kind, head := range map[string][]byte{
		"qcow2": []byte("QFI\xfb\x00\x00\x00\x03"), "gzip": inGzip(noise(4096)), "tar": inTar("inner.img", noise(4096)), "a web page": []byte("<html>"),
	} {
		disk := diskBeginningWith(head)
		for name, content := range map[string][]byte{"v.raw": disk, "V.ISO": disk, "v.raw.gz": inGzip(disk), "v.tgz": inGzip(inTar("disk.raw", disk))} {
			if got, err := diskOf(t, name, content); err != nil || !bytes.Equal(got, disk) {
				t.Errorf("%s that begins like %s: %d other bytes, %v", name, kind, len(got), err)
			}
		}
	}
}

func TestContentMustFitTheName(t *testing.T) {
	disk := noise(1 << 20)
	for name, content := range map[string][]byte{
		"v.qcow2": disk, "v.vmdk": disk, "v.vhdx": disk, "v.vhd": disk, "v.vdi": disk, "v.img.xz": disk, "v.qcow2.gz": inGzip(disk),
		"packed.raw": inGzip(disk)[:100_001], "page.raw": []byte("<html>gone</html>"), "unknown.backup": disk[:100_001],
	} {
		if _, err := diskOf(t, name, content); !errors.Is(err, backend.ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestStreamsOfOtherStorageSystemsAreNoDisks(t *testing.T) {
	for says, head := range map[string]string{
		"zfs send": "\x00\x00\x00\x00\x00\x00\x00\x00\xac\xcb\xba\xf5\x02", "btrfs send": "btrfs-stream", "rbd export-diff": "rbd diff v1\n",
		"of dump": strings.Repeat("\x00", 24) + "\x6c\xea", "xfsdump": "xFSdump0",
	} {
		if _, err := diskOf(t, "v.img", diskBeginningWith([]byte(head))); !errors.Is(err, backend.ErrInvalid) || !strings.Contains(err.Error(), says) {
			t.Errorf("%s: %v", says, err)
		}
	}
}

func TestQcow2NamedImgImportsUnlessItMayBeInsideADisk(t *testing.T) {
	need.Tools(t, "qemu-img", "qemu-nbd")
	path := filepath.Join(t.TempDir(), "inner")
	if err := create(t.Context(), path, "qcow2", 1<<20); err != nil {
		t.Fatal(err)
	}
	qcow2, _ := os.ReadFile(path)
	if disk, err := diskOf(t, "ubuntu.img", qcow2); err != nil || len(disk) != 1<<20 {
		t.Errorf("a disk of %d bytes, %v", len(disk), err)
	}
	if _, err := diskOf(t, "exported.img", diskBeginningWith(qcow2)); !errors.Is(err, backend.ErrInvalid) {
		t.Errorf("a disk that begins with a qcow2 image: %v", err)
	}
}
