package image

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

func noise(n int) []byte {
	data := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{1}).Read(data)
	return data
}

// opens tries data as a file and as a download, and returns both errors.
func opens(t *testing.T, data []byte, contentType, format string) (asFile, asDownload error) {
	path := filepath.Join(t.TempDir(), "disk.img")
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", contentType)
		http.ServeFile(w, r, path)
	}))
	defer web.Close()
	try := func(where string) error {
		i, err := Open(t.Context(), where, OpenOptions{Format: format})
		if err != nil {
			return err
		}
		return i.Close(t.Context())
	}
	return try(path), try(web.URL)
}

func TestWhatIsNoDiskIsRefused(t *testing.T) {
	const binary = "application/octet-stream"
	disk := noise(2 * headSize)
	for says, data := range map[string][]byte{
		"web page":     []byte("\ufeff\n<!DOCTYPE html>\n" + strings.Repeat("x", 2*headSize)),
		"XML document": []byte(`<?xml version="1.0"?><Error><Code>NoSuchKey</Code></Error>`),
		"this is text": []byte(strings.Repeat("version https://git-lfs.example/spec/v1\n", 2001)),
		"text, not":    []byte(`{"error":"gone"}`),
		"SQLite":       append([]byte("SQLite format 3\x00"), disk...),
		"lzma":         append([]byte("\x5d\x00\x00\x80\x00"), disk...),
		"EWF":          append([]byte("EVF\x09\x0d\x0a\xff\x00"), disk...),
	} {
		asFile, asDownload := opens(t, data, binary, "")
		for _, err := range []error{asFile, asDownload} {
			if !errors.Is(err, backend.ErrInvalid) || !strings.Contains(err.Error(), says) {
				t.Errorf("%s: %v", says, err)
			}
		}
		if err := errors.Join(opens(t, data, "text/html", Raw)); err != nil {
			t.Errorf("%s, named as raw: %v", says, err)
		}
	}
	if _, err := opens(t, disk, "text/html; charset=utf-8", ""); !errors.Is(err, backend.ErrInvalid) {
		t.Errorf("what the server calls a web page: %v", err)
	}
	if err, _ := opens(t, slices.Concat(disk, []byte("koly\x00\x00\x00\x04\x00\x00\x02\x00"), make([]byte, 500)), binary, ""); !errors.Is(err, backend.ErrInvalid) {
		t.Errorf("a dmg: %v", err)
	}
}

func TestDisksWithoutASignatureAreRaw(t *testing.T) {
	for name, data := range map[string][]byte{
		"random": noise(2 * headSize), "zeros": make([]byte, 2*headSize), "an odd size": noise(1234),
		"a printable pattern": bytes.Repeat([]byte("A"), 2*headSize), "one printable sector": bytes.Repeat([]byte("A"), sectorSize),
		"a printable pattern of an odd size": bytes.Repeat([]byte("curve"), 200_001),
	} {
		if err := errors.Join(opens(t, data, "text/plain", "")); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func FuzzJudge(f *testing.F) {
	f.Add([]byte("<html>"), int64(6))
	f.Add(noise(1024), int64(-1))
	f.Fuzz(func(t *testing.T, head []byte, size int64) {
		if err := new(Image).resolveFormat(head, size); err != nil && !errors.Is(err, backend.ErrInvalid) {
			t.Error(err)
		}
	})
}
