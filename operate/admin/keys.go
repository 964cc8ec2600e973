package admin

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/text/textfile"
	"github.com/opencurve/curve-nbd/storage/disk"
	metastore "github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/storage/storekey"
)

// ExportKeys writes the store keys to a new file. Once that is durable, it tells the store to use the newest of them. With
// rotate, the store first makes a new key.
func ExportKeys(ctx context.Context, store backend.StoreKeys, path string, rotate bool) (backend.KeyStatus, error) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return backend.KeyStatus{}, fmt.Errorf("%w: %s may be the only copy of a key: name a new file", backend.ErrExists, path)
	} else if err != nil {
		return backend.KeyStatus{}, err
	}
	keys, err := store.ExportKeys(ctx, rotate)
	if err == nil {
		_, err = f.Write(keys)
	}
	if err = errors.Join(err, f.Sync(), f.Close(), disk.OS().SyncDir(filepath.Dir(path))); err != nil {
		return backend.KeyStatus{}, errors.Join(err, os.Remove(path))
	}
	status, err := store.ConfirmExport(ctx, keys)
	if err != nil {
		err = fmt.Errorf("%s has the keys, but the store has not accepted the export: mend this, and repeat the command with another file: %w", path, err)
	}
	return status, err
}

// PlainRemains says which plain data an encrypted clone was made of, or returns "" if there is none.
func PlainRemains(ctx context.Context, g Gateway, clone backend.VolumeInfo) string {
	if !clone.Encrypted() || clone.Source == 0 || clone.Source == backend.FromBackup {
		return ""
	}
	id, _ := clone.Source.Split()
	remains, _ := Call(ctx, g, func(deadline context.Context, gw *control.Client) (string, error) {
		name, _, _ := backend.SplitSnapshot(clone.SourceName)
		source, err := gw.Volume(deadline, name)
		if err != nil || source.ID != id {
			return fmt.Sprintf("its source was %s: if that is plain, its data stays readable on the disks until it is purged", plain.Name(clone.SourceName)), nil
		}
		if source.Encrypted() {
			return "", nil
		}
		parts := []string{"the volume " + plain.Name(source.Name)}
		if snapshots, _ := gw.ListSnapshots(deadline, &pb.GetVolumeRequest{Name: []byte(source.Name)}); len(snapshots.GetVolumes()) > 0 {
			parts = append(parts, fmt.Sprintf("its snapshots (%d)", len(snapshots.GetVolumes())))
		}
		if source.Mirror != "" {
			parts = append(parts, "its mirror")
		}
		return fmt.Sprintf("plain data remains in %s, and in backups without a key. Once %s is flattened, and its snapshots from before that are removed, `curve-nbd volume rm %s --purge` frees it here, "+
			"but does not overwrite the disks", strings.Join(parts, ", "), plain.Name(clone.Name), plain.Name(source.Name)), nil
	})
	return remains
}

// maxKeyFile is above the size of any export.
const maxKeyFile = 1 << 20

// ImportKeys adds the keys in a file of ExportKeys to those of this machine.
func ImportKeys(keys *storekey.Ring, path string) error {
	text, err := textfile.Read(path, maxKeyFile)
	if err == nil {
		_, err = storekey.LastOf([]byte(text))
	}
	if err != nil {
		return fmt.Errorf("--key-file %s: %w", path, err)
	}
	return keys.Merge([]byte(text))
}

// NoteClosedVolumes names the encrypted volumes in restored metadata that some keys do not open.
func (o RestoreOptions) NoteClosedVolumes(ctx context.Context, keys *storekey.Ring) error {
	db, err := metastore.OpenBoltReadOnly(o.path())
	if err != nil {
		return err
	}
	defer db.Close()
	status, err := metastore.Read(ctx, db, func(tx metastore.Txn) (backend.KeyStatus, error) { return metastore.KeyStatus(tx, keys) })
	if len(status.Closed) > 0 {
		o.Notes.add("warning: these encrypted volumes stay closed until you append the file of `curve-nbd key export` (key %s) to %s: %s",
			status.Key, keys.Path(), strings.Join(each.Map(status.Closed, plain.Name), ", "))
	}
	return err
}
