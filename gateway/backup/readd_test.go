package backup

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/embedded"
	"github.com/opencurve/curve-nbd/gateway/backup/objects"
)

func succeed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func serviceInMemory(t *testing.T) *Service {
	b, err := embedded.OpenMemory(embedded.Options{})
	succeed(t, err)
	t.Cleanup(func() { succeed(t, b.Close()) })
	return &Service{meta: b.Meta()}
}

func TestATargetKeepsItsKey(t *testing.T) {
	s, dir, key := serviceInMemory(t), filepath.Join(t.TempDir(), "nas"), bytes.Repeat([]byte{1}, 32)
	with := func(key []byte) Target { return Target{Name: "nas", Location: objects.Location{URL: dir}, Key: key} }
	succeed(t, s.AddTarget(t.Context(), with(key)))
	succeed(t, s.AddTarget(t.Context(), with(nil)))

	succeed(t, errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o700))) // its disk is not mounted
	if err := s.AddTarget(t.Context(), with(nil)); !errors.Is(err, backend.ErrNotFound) {
		t.Errorf("without a key: %v", err)
	}
	if err := s.AddTarget(t.Context(), with(bytes.Repeat([]byte{2}, 32))); !errors.Is(err, backend.ErrDenied) {
		t.Errorf("with another key: %v", err)
	}
	if _, err := s.reach(t.Context(), &Target{Location: objects.Location{URL: dir}}, true); !errors.Is(err, backend.ErrNotFound) {
		t.Errorf("a plain backup to the path of the target: %v", err)
	}
	if files, _ := os.ReadDir(dir); len(files) > 0 {
		t.Errorf("the mount point has %v", files)
	}
	if stored, _, err := namedTarget(t.Context(), s.meta, "nas"); err != nil || !bytes.Equal(stored.Key, key) {
		t.Errorf("the key is %x, %v", stored.Key, err)
	}
	succeed(t, s.AddTarget(t.Context(), with(key))) // a new disk
}

func TestNewCredentialsLeaveATargetItsServer(t *testing.T) {
	at := objects.Location{URL: "s3://bucket/p", Endpoint: "http://127.0.0.1:9000", Region: "r", AccessKey: "a", SecretKey: "old"}
	// Through completeFrom, so that no request goes to the default endpoint if this fails.
	again := Target{Location: objects.Location{URL: at.URL, AccessKey: "a", SecretKey: "new"}}
	again.completeFrom(Target{Location: at})
	if at.SecretKey = "new"; again.Location != at {
		t.Errorf("the location is %#v", again.Location)
	}
}
