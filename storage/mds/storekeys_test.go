package mds_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/storage/storekey"
	"github.com/opencurve/curve-nbd/testkit"
)

// keyRig is an MDS on one machine, whose store key is in a file of its own.
type keyRig struct {
	*mds.MDS
	t        *testing.T
	ctx      context.Context
	db       store.Store
	keyFile  string
	problems chan problem.Problem
}

// newKeyRig serves metadata, which may be empty, with the keys of an export, which may be nil.
func newKeyRig(t *testing.T, db store.Store, exported []byte) *keyRig {
	r := &keyRig{t: t, ctx: t.Context(), db: db, keyFile: filepath.Join(t.TempDir(), "key"), problems: make(chan problem.Problem, 100)}
	testkit.Must(t, os.WriteFile(r.keyFile, exported, 0o600))
	secrets := mds.SecretOptions{Keys: storekey.Load(r.keyFile), Lost: func(p problem.Problem) { r.problems <- p }}
	r.MDS = newMDS(t, db, mds.Options{Secrets: secrets, Log: slog.New(slog.DiscardHandler)})
	t.Cleanup(func() { r.Close() })
	return r
}

func (r *keyRig) export(rotate bool) []byte {
	r.t.Helper()
	exported, err := testkit.ExportKeys(r.ctx, r, rotate)
	testkit.Must(r.t, err)
	return exported
}

func (r *keyRig) create(name string, encrypt bool) backend.VolumeInfo {
	r.t.Helper()
	v, err := r.CreateVolume(r.ctx, backend.VolumeSpec{Name: name, Size: 1 << 20, Encrypt: encrypt})
	testkit.Must(r.t, err)
	return v
}

func (r *keyRig) key(id backend.VolumeID) backend.VolumeKey {
	r.t.Helper()
	key, err := r.VolumeKey(r.ctx, id)
	testkit.Must(r.t, err)
	return *key
}

// backup returns a copy of the metadata.
func (r *keyRig) backup() store.Store {
	copied := store.NewMemory()
	testkit.Must(r.t, r.db.View(r.ctx, func(from store.Txn) error {
		return copied.Update(r.ctx, func(to store.Txn) error {
			return from.Scan(nil, nil, func(key, value []byte) (bool, error) { return true, to.Put(bytes.Clone(key), bytes.Clone(value)) })
		})
	}))
	return copied
}

func (r *keyRig) refuses(err, class error, text string) {
	r.t.Helper()
	if !errors.Is(err, class) || !strings.Contains(err.Error(), text) {
		r.t.Errorf("the error is %v, want %v with %q", err, class, text)
	}
}

func TestNoVolumeIsEncryptedBeforeAnExportIsConfirmed(t *testing.T) {
	r := newKeyRig(t, store.NewMemory(), nil)
	testkit.Must(t, second(r.ExportKeys(r.ctx, false))) // the command fails to write its file
	r.refuses(second(r.CreateVolume(r.ctx, backend.VolumeSpec{Name: "v", Size: 1, Encrypt: true})), backend.ErrInvalid, "key export")
	r.refuses(second(r.RequireEncryption(r.ctx, "", true)), backend.ErrInvalid, "key export")
	r.refuses(second(r.ConfirmExport(r.ctx, newKeyRig(t, store.NewMemory(), nil).export(false))), storekey.ErrMissing, "does not have the key")
	r.export(false)
	one, other := r.create("v", true), r.create("w", true)
	if r.key(one.ID) == r.key(other.ID) || r.create("plain", false).Encrypted() {
		t.Error("two volumes share a key, or a volume is encrypted unasked")
	}
}

func TestEveryExportOpensWhatWasWrappedUpToTheNextOne(t *testing.T) {
	r := newKeyRig(t, store.NewMemory(), nil)
	first := r.export(false)
	var volumes []backend.VolumeInfo
	for i := range 300 { // more than one transaction rewraps
		volumes = append(volumes, r.create(fmt.Sprint("v", i), true))
	}
	const record, secret = "iscsi/t", `{"secret":"sesame"}`
	testkit.Must(t, second(r.PutRecord(r.ctx, record, []byte(secret), 0)))
	testkit.Must(t, second(r.ExportKeys(r.ctx, true))) // a rotation whose file was never written
	volumes = append(volumes, r.create("meanwhile", true))
	older := r.backup()
	r.export(false)
	unrotated := r.backup()
	rotated := r.export(true)

	opensAll := func(what string, db store.Store, exported []byte) {
		restored := newKeyRig(t, db, exported)
		for _, v := range volumes {
			if restored.key(v.ID) != r.key(v.ID) {
				t.Fatalf("%s: %s has another key", what, v.Name)
			}
		}
		if got, err := restored.Record(r.ctx, record); err != nil || string(got.Data) != secret {
			t.Errorf("%s: the record is %s, with error %v", what, got.Data, err)
		}
	}
	opensAll("after the failed rotation, the first export", unrotated, first)
	opensAll("older metadata, the new export", older, rotated)
	opensAll("after the rotation, the new export", r.backup(), rotated)
	stale := newKeyRig(t, r.backup(), first)
	status, err := stale.KeyStatus(r.ctx)
	if got, _ := stale.Record(r.ctx, record); err != nil || len(status.Closed) != len(volumes) || string(got.Data) == secret {
		t.Errorf("the former key still opens %d volumes, or the record %s; error %v", len(volumes)-len(status.Closed), got.Data, err)
	}
}

func TestWrongKeyRefusesTheOpenAndIsAProblem(t *testing.T) {
	before := newKeyRig(t, store.NewMemory(), nil)
	exported := before.export(false)
	v := before.create("v", true)
	lease, err := before.OpenVolume(before.ctx, "v", "owner", backend.OpenExclusive)
	testkit.Must(t, err)

	r := newKeyRig(t, before.backup(), newKeyRig(t, store.NewMemory(), nil).export(false))
	r.refuses(second(r.OpenVolume(r.ctx, "v", "other", backend.OpenTakeOver)), storekey.ErrMissing, r.keyFile)
	r.refuses(second(r.VolumeKey(r.ctx, v.ID.At(1))), storekey.ErrMissing, "key export")
	r.refuses(second(r.ExportKeys(r.ctx, false)), backend.ErrBusy, "the store key of v is missing")
	if now, _ := r.Volume(r.ctx, "v"); now.Epoch != lease.Epoch {
		t.Error("the refused open has taken the volume")
	}
	testkit.ExpectProblem(t, []problem.Problem{<-r.problems}, problem.VolumeKeyMissing, "")

	testkit.Must(t, os.WriteFile(r.keyFile, exported, 0o600))
	for (<-r.problems).Kind != "" {
	}
	if r.key(v.ID) != before.key(v.ID) {
		t.Error("the volume has another key")
	}
}

func TestRequirementCoversEveryWayToANewVolume(t *testing.T) {
	r := newKeyRig(t, store.NewMemory(), nil)
	r.export(false)
	r.refuses(second(r.RequireEncryption(r.ctx, "nowhere", true)), backend.ErrNotFound, "pool list")
	for i, pool := range []string{"", backend.DefaultPool} {
		testkit.Must(t, second(r.RequireEncryption(r.ctx, pool, true)))
		restored, err := r.CloneBackup(r.ctx, backend.VolumeSpec{Name: fmt.Sprint("restored", i), Size: 1}, "b", nil)
		if err != nil || !restored.Encrypted() || !r.create(fmt.Sprint("new", i), false).Encrypted() {
			t.Errorf("a new volume is plain, although %q requires encryption; error %v", pool, err)
		}
		testkit.Must(t, second(r.RequireEncryption(r.ctx, pool, false)))
		if r.create(fmt.Sprint("plain", i), false).Encrypted() {
			t.Errorf("the requirement of %q does not end", pool)
		}
	}
}

func TestRestoredMetadataAdoptAVolumeWithItsKey(t *testing.T) {
	before := newKeyRig(t, store.NewMemory(), nil)
	exported := before.export(false)
	older := before.backup()
	v := before.create("v", true)
	testkit.Must(t, older.Update(t.Context(), func(tx store.Txn) error { return store.SkipIDs(tx, 1, 1, 2) }))
	r := newKeyRig(t, older, exported)
	resumption, err := pb.ResumeVolumeRequestOf(backend.Resumption{Volume: v.ID, Epoch: 7, Owner: "gw", Size: v.Size, Opened: v}).ToBackend()
	testkit.Must(t, errors.Join(err, r.ResumeVolume(r.ctx, resumption)))
	if r.key(v.ID) != before.key(v.ID) {
		t.Error("the adopted volume has another key")
	}
}

func TestGatewayOfTheLastReleaseGetsNoEncryptedVolume(t *testing.T) {
	r := newKeyRig(t, store.NewMemory(), nil)
	r.export(false)
	v := r.create("v", true)
	r.create("plain", false)
	testkit.Must(t, r.db.Update(r.ctx, func(tx store.Txn) error {
		return store.PutSnapshot(tx, &store.Snapshot{Volume: v.ID, Version: 1, Name: "s", Size: v.Size})
	}))
	_, conn := serve(t, r.MDS)
	old := pb.NewMetaClient(conn)
	get := func(name string) error {
		return second(old.GetVolume(r.ctx, &pb.GetVolumeRequest{Name: []byte(name), KnowsClones: true, KnowsMirrors: true}))
	}
	open := func(name string) error {
		return second(old.OpenVolume(r.ctx, &pb.OpenVolumeRequest{Name: []byte(name), Owner: []byte("old"), Mode: pb.OpenMode_OPEN_MODE_TAKE_OVER}))
	}
	testkit.Must(t, errors.Join(get("plain"), open("plain")))
	for _, err := range []error{get("v"), open("v"), second(old.GetSource(r.ctx, &pb.GetSourceRequest{Snapshot: uint64(v.ID.At(1))}))} {
		r.refuses(pb.ServiceError(err), backend.ErrNotSupported, "needs a gateway of 0.6.0")
	}
	if now, _ := r.Volume(r.ctx, "v"); now.Epoch != 0 {
		t.Error("the refused open has taken the volume")
	}
}

func TestStoreGoesOnAfterItsKeyIsLostForGood(t *testing.T) {
	before := newKeyRig(t, store.NewMemory(), nil)
	before.export(false)
	unused := newKeyRig(t, before.backup(), nil)
	testkit.ExpectProblem(t, []problem.Problem{<-unused.problems}, problem.StoreKeyMissing, "")

	before.create("lost", true)
	r := newKeyRig(t, before.backup(), nil)
	r.refuses(second(r.CreateVolume(r.ctx, backend.VolumeSpec{Name: "v", Size: 1, Encrypt: true})), storekey.ErrMissing, "key rotate")
	r.export(true)
	r.key(r.create("v", true).ID)
	if status, err := r.KeyStatus(r.ctx); err != nil || fmt.Sprint(status.Closed) != "[lost]" {
		t.Errorf("the status is %+v, with error %v", status, err)
	}
}
