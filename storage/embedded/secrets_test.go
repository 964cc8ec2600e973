package embedded_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/storage/storekey"
	"github.com/opencurve/curve-nbd/testkit"
)

func TestSecretsAreSealedAndComeBackWithTheirKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const secret, data = "open-sesame", `{"secret":"open-sesame"}`
		check := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		dir, keyFile := t.TempDir(), filepath.Join(t.TempDir(), storekey.FileName)
		reopen := func(b *embedded.Backend, keys *storekey.Ring) *embedded.Backend {
			check(b.Close())
			b, err := embedded.Open(dir, embedded.Options{StoreKeys: keys})
			check(err)
			time.Sleep(3 * time.Second)
			return b
		}

		b, err := embedded.Open(dir, embedded.Options{}) // as 0.5.0
		check(err)
		version, err := b.Meta().PutRecord(t.Context(), "iscsi/a", []byte(data), 0)
		check(err)
		gone, err := b.Meta().PutRecord(t.Context(), "task/1", []byte(strings.Repeat(data, 5000)), 0)
		check(err)
		check(b.Meta().DeleteRecord(t.Context(), "task/1", gone))

		b = reopen(b, storekey.Load("/proc/no/such/file"))
		warnings, err := b.Meta().(backend.LimitWatcher).LimitWarnings(t.Context())
		if err != nil || len(warnings) != 1 || !strings.Contains(warnings[0], "--store-key") {
			t.Errorf("with a key that cannot be written: %q, %v", warnings, err)
		}

		b = reopen(b, storekey.Load(keyFile))
		r, err := b.Meta().Record(t.Context(), "iscsi/a")
		if files := testkit.FilesWith(dir, secret); err != nil || string(r.Data) != data || r.Version != version || len(files) > 0 {
			t.Errorf("after the upgrade: %+v, %v, and the secret is in %v", r, err, files)
		}

		check(b.Close()) // a release without a key stores a secret
		db, err := store.OpenBolt(filepath.Join(dir, "meta", "meta.db"))
		check(err)
		check(db.Update(t.Context(), func(tx store.Txn) error {
			old, err := store.GetRecord(tx, "iscsi/a")
			return errors.Join(err, store.ResealRecord(tx, old, r))
		}))
		check(db.Close())
		b = reopen(b, storekey.Load(keyFile))
		if files := testkit.FilesWith(dir, secret); len(files) > 0 {
			t.Errorf("after a downgrade and an upgrade, the secret is in %v", files)
		}

		check(os.Rename(keyFile, keyFile+".away"))
		b = reopen(b, storekey.Load(keyFile))
		defer b.Close()
		feed := b.Meta().(backend.RecordFeed)
		without, err := feed.RecordsSince(t.Context(), "iscsi/", backend.RecordCursor{})
		check(err)
		missing := testkit.ExpectProblem(t, testkit.ProblemsOf(b.Troubles()), problem.StoreKeyMissing, "")
		if !strings.Contains(missing.What, "iscsi/a") {
			t.Errorf("without the key: %v", missing)
		}

		check(os.Rename(keyFile+".away", keyFile))
		time.Sleep(3 * time.Second)
		with, err := feed.RecordsSince(t.Context(), "iscsi/", without.Next)
		if err != nil || len(with.Records) != 1 || string(with.Records[0].Data) != data || len(b.Troubles()) > 0 {
			t.Errorf("with the key back: %+v, %v, %v", with, err, b.Troubles())
		}
	})
}
