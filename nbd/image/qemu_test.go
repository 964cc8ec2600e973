package image

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/need"
)

func run(t *testing.T, name string, args ...string) {
	t.Helper()
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s %s: %v\n%s", name, strings.Join(args, " "), err, out)
	}
}

func openFile(t *testing.T, path string) *os.File {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}

func headOf(t *testing.T, f *os.File) []byte {
	t.Helper()
	head := make([]byte, headSize)
	n, _ := f.ReadAt(head, 0) // the file may be shorter
	return head[:n]
}

func TestEveryFormatGivesBackWhatItWasGiven(t *testing.T) {
	need.Tools(t, "qemu-nbd", "qemu-img")
	raw := sparseFile(t, 18<<20+512)
	for _, format := range Formats() {
		if format == Raw {
			continue
		}
		t.Run(format, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "a:b.img")
			src, err := NewFile(raw)
			if err != nil {
				t.Fatal(err)
			}
			if err := create(t.Context(), path, format, src.Size()); err != nil {
				t.Fatal(err)
			}
			f := openFile(t, path)
			if found, err := detect(headOf(t, f)); found != format || err != nil {
				t.Fatalf("detected as %q, %v", found, err)
			}
			if err := check(format, headOf(t, f)); err != nil {
				t.Fatal(err)
			}
			for _, writable := range []bool{true, false} {
				q, err := openQEMU(t.Context(), f, format, writable)
				if err != nil {
					t.Fatal(err)
				}
				if q.Size() < src.Size() || q.Size() > src.Size()+1<<20 {
					t.Errorf("size %d, want %d", q.Size(), src.Size())
				}
				if writable {
					err = Copy(t.Context(), q, src, Options{Blank: true})
				} else {
					wantSame(t, q, src)
				}
				if err := errors.Join(err, q.Close(t.Context())); err != nil {
					t.Fatal(err)
				}
			}
			if got := allocated(t, f); got > 12<<20 { // some formats have large blocks
				t.Errorf("the image takes %d bytes, the data %d", got, 3<<20)
			}
		})
	}
}

func TestImageOnAFullDiskIsNamedInTheError(t *testing.T) {
	need.Tools(t, "qemu-nbd", "qemu-img")
	need.Mounts(t)
	dir := t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=512k"); err != nil {
		need.Missing(t, "cannot mount here: %v", err)
	}
	defer func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) }()
	src, err := NewFile(sparseFile(t, 18<<20))
	if err != nil {
		t.Fatal(err)
	}
	for _, format := range []string{Raw, "qcow2"} {
		image, err := CreateFile(t.Context(), filepath.Join(dir, "disk."+format), format, src.Size(), false)
		if err != nil {
			t.Fatal(err)
		}
		err = errors.Join(Copy(t.Context(), image, src, Options{Blank: true}), image.Abandon())
		if said := fmt.Sprint(err); !strings.Contains(said, dir) || !strings.Contains(said, "disk."+format) {
			t.Errorf("%s: %v", format, err)
		}
	}
}

// What an image names is what the one who wrote it chose; no import may read that.
func TestImagesThatNeedOtherFilesAreRefused(t *testing.T) {
	need.Tools(t, "qemu-img")
	dir := t.TempDir()
	path := func(name string) string { return filepath.Join(dir, name) }
	run(t, "qemu-img", "create", "-q", "-f", "raw", path("secret"), "1M")
	run(t, "qemu-img", "create", "-q", "-f", "qcow2", "-b", path("secret"), "-F", "raw", path("backing.qcow2"))
	run(t, "qemu-img", "create", "-q", "-f", "qcow2", "-o", "compat=0.10", "-b", path("secret"), "-F", "raw", path("backing-v2.qcow2"))
	run(t, "qemu-img", "create", "-q", "-f", "qed", "-b", path("secret"), "-F", "raw", path("backing.qed"))
	run(t, "qemu-img", "create", "-q", "-f", "qcow2", "-o", "data_file="+path("data"), path("data.qcow2"), "1M")
	// For LUKS, qemu-img times its key derivation, and fails if that ends within one tick of the CPU clock.
	run(t, "qemu-img", "create", "-q", "-f", "qcow2", "--object", "secret,id=s,data=x", "-o", "encrypt.format=aes,encrypt.key-secret=s", path("secret.qcow2"), "1M")
	run(t, "qemu-img", "create", "-q", "-f", "vmdk", path("parent.vmdk"), "1M")
	run(t, "qemu-img", "create", "-q", "-f", "vmdk", "-b", path("parent.vmdk"), "-F", "vmdk", path("backing.vmdk"))
	run(t, "qemu-img", "create", "-q", "-f", "vmdk", "-o", "subformat=monolithicFlat", path("flat.vmdk"), "1M")
	// A header without a capacity, and the description of another file behind it.
	hidden := make([]byte, 4096)
	copy(hidden, "KDMV\x01")
	copy(hidden[512:], "# Disk DescriptorFile\nversion=1\ncreateType=\"monolithicFlat\"\nRW 2048 FLAT \""+path("secret")+"\" 0\n")
	if err := os.WriteFile(path("hidden.vmdk"), hidden, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ file, says string }{
		{"backing.qcow2", path("secret")}, {"backing-v2.qcow2", path("secret")}, {"backing.qed", "backing file"},
		{"data.qcow2", "another file"}, {"secret.qcow2", "encrypted"}, {"backing.vmdk", "parent"}, {"flat.vmdk", "VMDK files"}, {"hidden.vmdk", "other files"},
	} {
		t.Run(c.file, func(t *testing.T) {
			head := headOf(t, openFile(t, path(c.file)))
			format, err := detect(head)
			if err == nil {
				err = check(format, head)
			}
			if !errors.Is(err, backend.ErrInvalid) || !strings.Contains(err.Error(), c.says) {
				t.Errorf("%v, want ErrInvalid that says %q", err, c.says)
			}
		})
	}
	if err := check("qcow2", headOf(t, openFile(t, path("secret")))); !errors.Is(err, backend.ErrInvalid) {
		t.Errorf("a raw image that is called qcow2: %v", err)
	}
}

func TestWhatIsPackedIsNoImage(t *testing.T) {
	for magic, says := range map[string]string{"\x1f\x8b\x08": "gzip -dc", "\xfd7zXZ\x00": "xz -dc", "\x28\xb5\x2f\xfd": "zstd"} {
		if _, err := detect([]byte(magic + "rest")); !errors.Is(err, backend.ErrInvalid) || !strings.Contains(err.Error(), says) {
			t.Errorf("%q: %v", magic, err)
		}
	}
	for _, head := range []string{"", "x", "QFI", "QFI\xfb\x00\x00\x00\x09"} {
		if f, err := detect([]byte(head)); f != Raw || err != nil {
			t.Errorf("%q is %q, %v", head, f, err)
		}
	}
}

func FuzzCheck(f *testing.F) {
	for _, x := range formats {
		f.Add(append(bytes.Repeat([]byte{0}, x.at), x.magic+strings.Repeat("\x01", 200)...))
	}
	f.Fuzz(func(t *testing.T, head []byte) {
		for _, name := range Formats() {
			if err := check(name, head); err != nil && !errors.Is(err, backend.ErrInvalid) {
				t.Fatal(fmt.Errorf("%s: %w", name, err))
			}
		}
	})
}

func TestImagesThatWereCutShortAreRefused(t *testing.T) {
	need.Tools(t, "qemu-img")
	raw := sparseFile(t, 18<<20+512)
	for _, format := range Formats() {
		if format == Raw {
			continue
		}
		t.Run(format, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "x."+format)
			run(t, "qemu-img", "convert", "-f", "raw", "-O", format, raw.Name(), path)
			open := func() error {
				i, err := Open(t.Context(), path, OpenOptions{})
				if err == nil {
					err = i.Close(t.Context())
				}
				return err
			}
			if err := open(); err != nil {
				t.Fatal(err)
			}
			info, err := os.Stat(path)
			if err != nil {
				t.Fatal(err)
			}
			if err := os.Truncate(path, info.Size()/2); err != nil {
				t.Fatal(err)
			}
			if err := open(); !errors.Is(err, backend.ErrInvalid) {
				t.Errorf("half of it: %v, want ErrInvalid", err)
			}
		})
	}
}
