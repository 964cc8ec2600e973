package embedded

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// intentsName is the intent log: see chunkstore.IntentLog.
const intentsName = "chunks.intents"

// intentLog returns the options of the intent log. Unless maxBytes is given, the log is written only on a file system
// where the next process can tell a kill from a power cut, and where syncs take time.
func (d *dataDir) intentLog(maxBytes int64) chunkstore.IntentLog {
	if maxBytes == 0 && disk.ShowsItsMount(filepath.Join(d.path, identityName)) {
		maxBytes = chunkstore.MaxIntentBytes
	}
	return chunkstore.IntentLog{
		Path: filepath.Join(d.path, intentsName), MaxBytes: maxBytes,
		InUse: d.identity.Format == formatWithIntents, Announce: d.announceIntents,
	}
}

var formatField = regexp.MustCompile(`"format"\s*:\s*\d`)

// announceIntents sets the directory's format, so that older releases refuse it while the intent log is in use. It
// overwrites one byte, which is atomic and needs no free space.
func (d *dataDir) announceIntents(inUse bool) error {
	path := filepath.Join(d.path, identityName)
	content, err := os.ReadFile(path)
	if err != nil {
		return osError(err)
	}
	field := formatField.FindIndex(content)
	if field == nil {
		return fmt.Errorf("%w: %s has no format", backend.ErrInvalid, path)
	}
	format := byte(formatVersion)
	if inUse {
		format = formatWithIntents
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return osError(err)
	}
	_, err = f.WriteAt([]byte{'0' + format}, int64(field[1]-1))
	return osError(errors.Join(err, f.Sync(), f.Close()))
}

// adviseOnIntents adds the remedy to the error of a lost intent log.
func (d *dataDir) adviseOnIntents(err error) error {
	if !errors.Is(err, chunkstore.ErrIntentsLost) {
		return err
	}
	return fmt.Errorf(`%w: put the file back, or accept the loss by setting "format" to 1 in %s`, err, filepath.Join(d.path, identityName))
}
