package backup

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/backup/objects"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/testkit/s3test"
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
	if stored, _, err := storedTarget(t.Context(), s.meta, "nas"); err != nil || !bytes.Equal(stored.Key, key) {
		t.Errorf("the key is %x, %v", stored.Key, err)
	}
	succeed(t, s.AddTarget(t.Context(), with(key))) // a new disk
}

func TestANewPlaceOnS3NeedsAKeyOrItsRefusal(t *testing.T) {
	s, s3 := serviceInMemory(t), s3test.Start(t)
	place := Target{Location: objects.Location{URL: "s3://" + s3test.Bucket + "/p", Endpoint: s3.URL, AccessKey: s3test.AccessKey, SecretKey: s3test.SecretKey}}
	target := place
	target.Name = "far"
	_, unnamed := s.reach(t.Context(), &place, true)
	for _, err := range []error{unnamed, s.AddTarget(t.Context(), target)} {
		if !errors.Is(err, backend.ErrInvalid) || !strings.Contains(err.Error(), "--no-encryption") || s3.Puts.Load() > 0 {
			t.Errorf("%v, after %d puts", err, s3.Puts.Load())
		}
	}
	place.NoEncryption = true
	repo, err := s.reach(t.Context(), &place, true)
	succeed(t, err)
	repo.Close()
	succeed(t, s.AddTarget(t.Context(), target)) // the place exists now
}

func TestNewCredentialsLeaveATargetItsServer(t *testing.T) {
	at := objects.Location{URL: "s3://bucket/p", Endpoint: "http://127.0.0.1:9000", Region: "r", AccessKey: "a", SecretKey: "old"}
	// Through completeFrom, so that no request goes to the default endpoint if this fails.
	again := Target{Location: objects.Location{URL: at.URL, AccessKey: "a", SecretKey: "new"}}
	again.completeFrom(Target{Location: at})
	at.SecretKey = "new"
	if again.Location != at {
		t.Errorf("the location is %#v", again.Location)
	}
}

func TestRepeatedAddDoesNotMoveATargetAwayFromItsBackups(t *testing.T) {
	s := serviceInMemory(t)
	at := func(endpoint string) Target {
		return Target{Name: "t", NoEncryption: true, Location: objects.Location{
			URL: "s3://" + s3test.Bucket + "/p", Endpoint: endpoint, AccessKey: s3test.AccessKey, SecretKey: s3test.SecretKey,
		}}
	}
	first, other := s3test.Start(t), s3test.Start(t)
	succeed(t, s.AddTarget(t.Context(), at(first.URL)))
	if err := s.AddTarget(t.Context(), at(other.URL)); !errors.Is(err, backend.ErrNotFound) || other.Puts.Load() > 0 {
		t.Errorf("a server without the backups: %v, %d objects written", err, other.Puts.Load())
	}
	succeed(t, serviceInMemory(t).AddTarget(t.Context(), at(other.URL)))
	if err := s.AddTarget(t.Context(), at(other.URL)); !errors.Is(err, backend.ErrNotFound) {
		t.Errorf("a server with an empty repository: %v", err)
	}
	succeed(t, os.MkdirAll(filepath.Join(first.Dir, "p/backups"), 0o700))
	succeed(t, os.WriteFile(filepath.Join(first.Dir, "p/backups/0123456789abcdef.0123456789abcdef-1-1.20260101-000000.000-a"), nil, 0o600))
	renamed := strings.Replace(first.URL, "127.0.0.1:", "127.0.0.1:0", 1) // a bare system cannot resolve localhost
	succeed(t, s.AddTarget(t.Context(), at(renamed)))
	if list, err := s.Targets(t.Context()); err != nil || len(list) != 1 || list[0].Endpoint != renamed {
		t.Errorf("the same server under another name: %v, %v", list, err)
	}
}
