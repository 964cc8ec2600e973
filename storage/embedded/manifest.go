package embedded

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/opencurve/curve-nbd/storage/disk"
)

// manifestName is the list of the chunk files that must exist: see chunkstore.Options.Manifest. It is outside
// chunks/ and meta/, so that it is not lost or restored together with either.
const manifestName = "chunks.manifest"

// manifestFile returns the path of the manifest, "" if there is none to rely on.
//
// A release that does not know the manifest removes chunk files without unlisting them, which would later look like
// data loss. Such a release also erases the stamp in the lock file. So if the stamp is gone, the manifest is outdated,
// and is deleted.
func (d *dataDir) manifestFile(log *slog.Logger) (string, error) {
	path := filepath.Join(d.path, manifestName)
	switch {
	case d.lock == nil || disk.ManifestStamp.IsIn(d.lock):
		return path, nil
	case d.readOnly:
		return "", nil
	}
	if err := os.Remove(path); err == nil {
		log.Info("an older release has used the data directory: the chunk manifest is made anew", "path", path)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return "", osError(err)
	}
	if err := disk.OS().SyncDir(d.path); err != nil {
		return "", osError(err)
	}
	if err := disk.ManifestStamp.Put(d.lock); err != nil {
		log.Warn("cannot write the lock file: the next start makes the chunk manifest anew", "err", err)
	}
	return path, nil
}

// lossAccepted reports whether an operator has deleted the manifest, which accepts the loss of any missing chunk files.
func (d *dataDir) lossAccepted() bool {
	_, err := os.Stat(filepath.Join(d.path, manifestName))
	return errors.Is(err, fs.ErrNotExist) && d.lock != nil && disk.ManifestStamp.IsIn(d.lock)
}

// shadowName is the file that keeps the checksums when the process is killed: see chunkstore.Options.Shadow.
const shadowName = "chunks.shadow"

// shadowFile returns the path of the shadow, or "" if there is none to rely on. It deletes a shadow that is outdated,
// because a release that does not know it has used the directory since.
func (d *dataDir) shadowFile() string {
	path := filepath.Join(d.path, shadowName)
	if d.lock != nil && disk.ShadowStamp.IsIn(d.lock) {
		return path
	}
	if d.readOnly {
		return ""
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return ""
	}
	_ = disk.ShadowStamp.Put(d.lock) // without it, the next start makes the shadow anew
	return path
}
