package unwrap

import (
	"bytes"
	"errors"
	"io"
	"os/exec"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/need"
)

func samples(t testing.TB) map[string][]byte {
	need.Tools(t, "gzip", "xz", "zstd", "bzip2", "tar", "zip")
	all := map[string][]byte{}
	for _, pack := range []string{"gzip -c", "xz -0c --block-size=100", "zstd -c", "bzip2 -1c", "tar -b1 -c", "zip -q -"} {
		cmd := exec.Command("sh", "-c", "seq 100 >disk; "+pack+" disk")
		cmd.Dir = t.TempDir()
		data, err := cmd.Output()
		if err != nil {
			t.Fatalf("%s: %v", pack, err)
		}
		all[pack] = data
	}
	return all
}

func unpack(data []byte) error {
	s, err := NewStream(bytes.NewReader(data), -1)
	if err != nil {
		return err
	}
	s, err = Open(s, Options{
		IsOpaque: func(string) bool { return false }, IsDisk: func(name string, _ []byte, _ int64) bool { return name == "disk" },
		IsCertain: func(string, []byte) bool { return true },
		Limit:     func(r io.Reader) io.Reader { return Limit(r, 1<<20, backend.ErrInvalid) },
		Spool: func(r io.Reader) (io.ReaderAt, int64, error) {
			all, err := io.ReadAll(r)
			return bytes.NewReader(all), int64(len(all)), err
		},
	})
	if err == nil {
		_, err = io.Copy(io.Discard, s)
	}
	return err
}

func TestEveryCutIsNoticed(t *testing.T) {
	for pack, data := range samples(t) {
		if err := unpack(data); err != nil {
			t.Errorf("%s: %v", pack, err)
		}
		for n := len(data) - 1; Is(data[:n]); n-- {
			if err := unpack(data[:n]); !errors.Is(err, backend.ErrInvalid) {
				t.Errorf("%s, %d of %d bytes: %v", pack, n, len(data), err)
			}
		}
	}
}

func TestOnlyKnownDataMayFollowGzip(t *testing.T) {
	packed := string(samples(t)["gzip -c"])
	for trailer, known := range map[string]bool{"{}FWx0123456789012": true, "a member with a damaged header": false} {
		if err := unpack([]byte(packed + trailer)); (err == nil) != known {
			t.Errorf("%q: %v", trailer, err)
		}
	}
}

func FuzzOpen(f *testing.F) {
	for _, data := range samples(f) {
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		if err := unpack(data); err != nil && !errors.Is(err, backend.ErrInvalid) {
			t.Error(err)
		}
	})
}
