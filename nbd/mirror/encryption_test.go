package mirror

import (
	"context"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit"
)

func (s *site) exportKeys() {
	s.ok(testkit.ExportKeys(s.t.Context(), s.Gateway.Traits().StoreKeys, false))
}

// encryptVolume replaces v by an encrypted volume that is full of ones.
func (s *site) encryptVolume() {
	s.exportKeys()
	s.ok(s.Gateway.RemoveVolume(s.t.Context(), "v", true))
	s.ok(s.Gateway.CreateVolume(s.t.Context(), backend.VolumeSpec{Name: "v", Size: volumeBytes, Encrypt: true}))
	s.fill(0, 1<<20, 1)
}

// hasPlain reports whether the site's files have a block that is filled with a byte.
func (s *site) hasPlain(with byte) bool {
	return len(testkit.FilesWith(s.dir, strings.Repeat(string(with), 4096))) > 0
}

func wantRefusal(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) || !strings.Contains(err.Error(), "--plaintext") {
		t.Fatalf("the error is %v, want one with %q and --plaintext", err, text)
	}
}

func TestSecondaryOfAnEncryptedVolumeIsEncrypted(t *testing.T) {
	withSites(t, func(t *testing.T, ctx context.Context, a, b *site) {
		a.encryptVolume()
		_, err := a.Set(ctx, toOther)
		wantRefusal(t, err, "key export")
		b.exportKeys()
		_, err = a.Set(ctx, Settings{Volumes: toOther.Volumes, To: []string{"nbd://site-b"}})
		wantRefusal(t, err, "use nbds://")
		a.ok(a.Set(ctx, toOther))
		a.sync(2 << 20)
		if b.hasPlain(1) {
			t.Error("the secondary has plain data")
		}
	})
}

func TestEncryptedDataGoesToAPlainVolumeOnlyIfAskedFor(t *testing.T) {
	withSites(t, func(t *testing.T, ctx context.Context, a, b *site) {
		b.exportKeys()
		b.ok(b.Gateway.Traits().StoreKeys.RequireEncryption(ctx, "", true))
		a.ok(a.Set(ctx, toOther))
		a.sync(2 * volumeBytes)
		_, err := b.Set(ctx, toOther)
		wantRefusal(t, err, "its copy at the other site is not")

		asked := toOther
		asked.Plaintext = true
		b.ok(b.Set(ctx, asked))
		a.ok(a.Demote(ctx, "v", false))
		b.ok(b.Promote(ctx, "v", false))
		b.fill(0, 4096, 2)
		b.sync(1 << 20)

		// The check comes before each round, since the other site may have changed.
		b.ok(b.command(ctx, "v", func(r *stored) error {
			r.Peer.Plaintext = false
			return nil
		}, func(*worker) (string, error) { return "", nil }))
		b.fill(0, 4096, 3)
		_, err = b.Sync(ctx, "v")
		wantRefusal(t, err, "its copy at the other site is not")
		if b.hasPlain(1) || !a.hasPlain(2) || a.hasPlain(3) {
			t.Error("the wrong data is plain")
		}
	})
}
