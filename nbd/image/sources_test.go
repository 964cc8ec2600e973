package image

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

var must = testkit.Must

// made runs a script beside disk.raw, and returns the file "out" that it writes, and disk.raw after it.
func made(t *testing.T, script string) (out, disk []byte) {
	t.Helper()
	need.Tools(t, "qemu-img", "qemu-nbd", "xz", "zstd", "bzip2", "zip", "sfdisk", "mkfs.ext4", "genisoimage")
	dir := t.TempDir()
	raw := openFile(t, filepath.Join(dir, "disk.raw"))
	for _, at := range []int64{0, 2<<20 - 70000} {
		_, err := raw.WriteAt(noise(70000), at)
		must(t, err)
	}
	// After qemu, disk.raw is what qemu-img reads from the image.
	const qemu = `qemu() { qemu-img convert -f raw -O "$@" disk.raw out; qemu-img convert -f $1 out disk.raw; }`
	run(t, "sh", "-ec", "cd \"$0\"\n"+qemu+"\n"+script, dir)
	out, err := os.ReadFile(filepath.Join(dir, "out"))
	must(t, err)
	disk, err = os.ReadFile(raw.Name())
	must(t, err)
	return out, disk
}

func byFile(t *testing.T, data []byte) string {
	path := filepath.Join(t.TempDir(), "download")
	must(t, os.WriteFile(path, data, 0o600))
	return path
}

func byURL(t *testing.T, data []byte) string {
	return served(t, data, "Content-Length", fmt.Sprint(len(data)))
}

func served(t *testing.T, data []byte, header, value string) string {
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set(header, value)
		w.Write(data)
	}))
	t.Cleanup(web.Close)
	return web.URL
}

func byStdin(t *testing.T, data []byte) string { return piped(t, bytes.NewReader(data)) }

func piped(t *testing.T, data io.Reader) string {
	r, w, err := os.Pipe()
	must(t, err)
	old := os.Stdin
	os.Stdin = r
	t.Cleanup(func() { os.Stdin = old; r.Close() })
	go func() { io.Copy(w, data); w.Close() }()
	return Stdin
}

var ways = []func(*testing.T, []byte) string{byFile, byURL, byStdin}

// imported returns the disk that an import to a new volume would write.
func imported(t *testing.T, where string, o OpenOptions) ([]byte, error) {
	i, err := Open(t.Context(), where, o)
	if err != nil {
		return nil, err
	}
	defer i.Close(t.Context())
	if i.MustFetch() {
		if err := i.Fetch(t.Context(), Options{}); err != nil {
			return nil, err
		}
	}
	f := openFile(t, filepath.Join(t.TempDir(), "volume"))
	size, err := i.CopyTo(t.Context(), temporary{&File{file: f}}, Options{Blank: true}, nil)
	if err != nil {
		return nil, err
	}
	must(t, f.Truncate(size))
	return os.ReadFile(f.Name())
}

func wantDisk(t *testing.T, where string, o OpenOptions, disk []byte) {
	t.Helper()
	if got, err := imported(t, where, o); err != nil || !bytes.Equal(got, disk) {
		t.Errorf("%s: %d bytes that differ from the disk's %d, %v", where, len(got), len(disk), err)
	}
}

func wantRefusal(t *testing.T, where string, o OpenOptions, says string) {
	t.Helper()
	if _, err := imported(t, where, o); !errors.Is(err, backend.ErrInvalid) || !strings.Contains(err.Error(), says) {
		t.Errorf("%s: %v, want ErrInvalid that says %q", where, err, says)
	}
}

const (
	ovaFiles = `qemu vmdk -o subformat=streamOptimized; mv out d.vmdk; echo '<Envelope/>' >vm.ovf; sha256sum --tag d.vmdk >vm.mf; `
	twoParts = `split -b 1M disk.raw; `
	// Cuts in the padding or footer of these cannot be told, and lose no data.
	padded = ", padded"
)

var shipped = map[string]string{
	"mbr":                  `echo start=64 | sfdisk -q disk.raw; cp disk.raw out`,
	"gpt":                  `echo label:gpt | sfdisk -q --no-tell-kernel disk.raw; cp disk.raw out`,
	"ext4":                 `mkfs.ext4 -qF disk.raw; cp disk.raw out`,
	"iso":                  `genisoimage -quiet -o out disk.raw; cp out disk.raw`,
	"qcow2":                `qemu qcow2`,
	"qcow2 v2":             `qemu qcow2 -o compat=0.10`,
	"qcow2 subclusters":    `qemu qcow2 -o extended_l2=on`,
	"qcow2 zlib" + padded:  `truncate -s -4K disk.raw; qemu qcow2 -c`,
	"qcow2 zstd" + padded:  `truncate -s -4K disk.raw; qemu qcow2 -c -o compression_type=zstd`,
	"vmdk":                 `qemu vmdk`,
	"vmdk stream" + padded: `qemu vmdk -o subformat=streamOptimized`,
	"vhd" + padded:         `qemu vpc`,
	"vhd fixed" + padded:   `mkfs.ext4 -qF disk.raw; qemu vpc -o subformat=fixed,force_size=on`,
	"vhdx":                 `qemu vhdx -o block_size=1M`,
	"vdi":                  `qemu vdi`,
	"qed":                  `qemu qed`,
	"parallels":            `qemu parallels`,
	"gzip":                 twoParts + `gzip -c xaa xab >out`,
	"gzip" + padded:        `gzip -c disk.raw >out; truncate -s +999 out`,
	"xz":                   twoParts + `xz -0c xaa xab >out`,
	"xz blocks":            `xz --x86 --lzma2=preset=0 -T2 --block-size=100K -c disk.raw >out`,
	"zstd":                 twoParts + `zstd -c xaa xab >out`,
	"pzstd":                `pzstd -q disk.raw -o out`,
	"bzip2":                twoParts + `bzip2 -c xaa xab >out`,
	"qcow2.xz":             `qemu qcow2; xz -0 out; mv out.xz out`,
	"tar":                  `mkdir d; cp disk.raw d; echo hello >README; tar -b1 -cf out d README`,
	"tar.gz of Google":     `tar --format=oldgnu -Sczf out disk.raw`,
	"tar.xz of Debian":     `XZ_OPT=-0 tar --format=posix -ScJf out disk.raw`,
	"zip":                  `echo hello >README; zip -q a.zip README disk.raw; mv a.zip out`,
	"zip64 of a pipe":      `cat disk.raw | zip -q | cat >out`,
	"ova":                  ovaFiles + `head -c 8192 disk.raw >vm.nvram; tar -b1 -cf out vm.ovf d.vmdk vm.nvram vm.mf`,
	"ova with gzip":        ovaFiles + `gzip d.vmdk; sha1sum --tag d.vmdk.gz >vm.mf; tar -czf out vm.ovf vm.mf d.vmdk.gz`,
}

func TestShippedImagesImportWholeOrNotAtAll(t *testing.T) {
	for name, script := range shipped {
		t.Run(name, func(t *testing.T) {
			data, disk := made(t, script)
			for _, by := range tier.Size(ways[len(name)%len(ways):][:1], ways) {
				wantDisk(t, by(t, data), OpenOptions{SHA256: fmt.Sprintf("%x", sha256.Sum256(data)), MaxSize: int64(len(disk))}, disk)
			}
			missing := tier.Size([]int{512}, []int{1, 512, 20000})
			for n := 1; len(missing) < 20 && !testing.Short(); n++ {
				missing = append(missing, len(data)*n/19)
			}
			for n, cut := range missing {
				got, err := imported(t, ways[n%len(ways)](t, data[:len(data)-cut]), OpenOptions{})
				if harmless := strings.HasSuffix(name, padded) && bytes.HasPrefix(got, disk); !harmless && !errors.Is(err, backend.ErrInvalid) {
					t.Errorf("without the last %d of %d bytes: %v", cut, len(data), err)
				}
			}
		})
	}
}

func TestFixedVHDImportsWithItsFormatNamed(t *testing.T) {
	data, disk := made(t, `qemu vpc -o subformat=fixed,force_size=on`)
	named := func(t *testing.T, data []byte) string {
		path := byFile(t, data)
		must(t, os.Rename(path, path+".vhd"))
		return path + ".vhd"
	}
	for _, by := range append(ways, named) {
		wantDisk(t, by(t, data), OpenOptions{Format: "vpc", MaxSize: int64(len(disk))}, disk)
		wantRefusal(t, by(t, data[:len(data)-512]), OpenOptions{Format: "vpc"}, "no vpc image")
	}
}

func TestRefusalsNameTheirCause(t *testing.T) {
	for says, script := range map[string]string{
		"more than one disk":       `cp disk.raw b; tar -cf out disk.raw b`,
		"no disk image in it":      `echo hello >README; zip -q - README >out`,
		"nothing shows":            `echo hello >README; head -c 1M /dev/zero >db.dat; tar -cf out db.dat README`,
		"no whole sectors":         `truncate -s +1 disk.raw; tar -cf out disk.raw`,
		"no end marker":            `tar -b1 -cf out disk.raw; truncate -s -1024 out`,
		"manifest":                 ovaFiles + `echo >>d.vmdk; tar -cf out vm.ovf d.vmdk vm.mf`,
		"archive's manifest":       ovaFiles + `sed -i 's/SHA256 /SHA2-256/; s/ =/=/' vm.mf; echo >>d.vmdk; tar -cf out vm.ovf d.vmdk vm.mf`,
		"encrypted":                `zip -qP x - disk.raw >out`,
		"method 12":                `zip -qZ bzip2 - disk.raw >out`,
		"web page":                 `echo '<html>gone' | gzip >out`,
		"this is text":             `seq 50000 | gzip >out`,
		"backing file":             `qemu-img create -q -f qcow2 -b disk.raw -F raw a; gzip <a >out`,
		"Convert-VHD":              `qemu vpc; printf '\4' | dd of=out bs=1 seek=63 conv=notrunc`,
		"more than 3 times":        `gzip <disk.raw | gzip | gzip | gzip >out`,
		"1000 entries":             `touch $(seq 1001); tar -cf out [0-9]*`,
		"zstd file needs a window": `echo | zstd --long=28 >out`,
		"xz file needs a window":   `echo | xz --lzma2=dict=192M,mf=hc3 >out`,
		"larger than the volume":   `head -c 9M /dev/zero | zstd >out`,
		"larger --size":            `qemu-img create -q -f qcow2 a 1T; gzip <a >out`,
	} {
		t.Run(says, func(t *testing.T) {
			data, _ := made(t, script)
			for _, by := range ways {
				wantRefusal(t, by(t, data), OpenOptions{MaxSize: 8 << 20}, says)
			}
		})
	}
}

func TestEndlessStreamsAreRefused(t *testing.T) {
	for _, c := range []struct {
		script, says string
		maxSize      int64
	}{
		{`qemu qcow2`, "longer than", 0},
		{`zip -q - disk.raw >out`, "longer than", 2 << 20},
		{`tar -cf out disk.raw`, "follow the end", 0},
		{`cp disk.raw out`, "larger than", 2 << 20},
	} {
		data, _ := made(t, c.script)
		wantRefusal(t, piped(t, io.MultiReader(bytes.NewReader(data), openFile(t, "/dev/zero"))), OpenOptions{MaxSize: c.maxSize}, c.says)
	}
}

func TestChecksumsAndEncodings(t *testing.T) {
	packed, disk := made(t, `gzip <disk.raw >out`)
	for _, data := range [][]byte{packed, disk} {
		for _, by := range ways {
			wantRefusal(t, by(t, data), OpenOptions{SHA256: strings.Repeat("0", 64)}, "SHA-256")
			wantDisk(t, by(t, data), OpenOptions{Format: Raw}, data)
		}
		line := fmt.Sprintf("%X  disk\n", sha256.Sum256(data))
		wantDisk(t, served(t, packed, "Content-Encoding", "gzip"), OpenOptions{Format: Raw, SHA256: line}, disk)
		if _, err := imported(t, served(t, data, "Content-Length", "9999999"), OpenOptions{}); !errors.Is(err, io.ErrUnexpectedEOF) {
			t.Errorf("a download that breaks off: %v", err)
		}
	}
	wantDisk(t, served(t, disk, "Content-Encoding", "gzip"), OpenOptions{}, disk)
	wantRefusal(t, served(t, disk, "Content-Encoding", "br"), OpenOptions{}, "curl")
	wantRefusal(t, byFile(t, disk), OpenOptions{SHA256: "abc"}, "64 hexadecimal")
}

func TestErrorsHaveNoPassword(t *testing.T) {
	web := httptest.NewServer(http.NotFoundHandler())
	defer web.Close()
	for _, form := range []string{"http://u:secret@%s/", "http://%s/?sig=secret", "http://u:secret/x@%s/", "ftp://u:secret@%s/", "nbd://u:secret%%@%s/", "nbd+unix://u:secret@%s/"} {
		if _, err := Open(t.Context(), fmt.Sprintf(form, web.Listener.Addr()), OpenOptions{}); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: %v", form, err)
		}
	}
}

func TestNameCannotAddLinesToAVMDK(t *testing.T) {
	if _, err := CreateFile(t.Context(), filepath.Join(t.TempDir(), "a\nb.vmdk"), "vmdk", 1<<20, false); !errors.Is(err, backend.ErrInvalid) {
		t.Error(err)
	}
}
