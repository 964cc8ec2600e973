package lazyimport

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
)

const originFormat = 1

// origin is the data of a volume's backend.BackupRecord. It must never get a field named "from". Without that field, a
// gateway of release 2 or 3 finds no backup in the record, and lets reads wait.
type origin struct {
	Format int    `json:"import_format"`
	URI    string `json:"uri"`
	// Host is the only machine on which the URI leads to the export, or "" for any.
	Host        string      `json:"host,omitempty"`
	Fingerprint fingerprint `json:"fingerprint"`
	// Size is how many bytes the volume takes from the export, which may have grown since.
	Size int64 `json:"size"`
	// Copied is the offset before which the volume durably has all data. Invariant: 0 <= Copied <= Size, and it never
	// decreases.
	Copied int64 `json:"copied"`
}

var (
	errNoOrigin    = errors.New("the metadata have lost the address of the source, as after `mds restore`: repeat `volume import --lazy` with --accept-changed")
	errNewerOrigin = fmt.Errorf("%w: a newer release has begun this import: upgrade this gateway", backend.ErrNotSupported)
)

func decodeOrigin(data []byte) (o origin, _ error) {
	if len(data) > backend.MaxRecordData {
		return origin{}, errNoOrigin
	}
	err := json.Unmarshal(data, &o)
	if o.Format > originFormat {
		return origin{}, errNewerOrigin
	}
	copiedFits := o.Copied == o.Size || o.Copied >= 0 && o.Copied < o.Size && o.Copied%blockSize == 0
	if err != nil || o.Format != originFormat || o.Size <= 0 || o.Size > o.Fingerprint.Size || !copiedFits {
		return origin{}, errNoOrigin
	}
	return o, nil
}

func loadOrigin(ctx context.Context, meta backend.Meta, id backend.VolumeID) (origin, error) {
	r, err := meta.Record(ctx, backend.BackupRecord(id))
	if err != nil && !errors.Is(err, backend.ErrNotFound) {
		return origin{}, err
	}
	return decodeOrigin(r.Data)
}

// saveCopied raises origin.Copied. It does not bring back the record of a volume that was detached or purged.
func saveCopied(ctx context.Context, meta backend.Meta, id backend.VolumeID, copied int64) error {
	_, err := records.Update(ctx, meta, backend.BackupRecord(id), func(r backend.Record) ([]byte, error) {
		o, err := decodeOrigin(r.Data)
		if err != nil {
			return nil, err
		}
		o.Copied = max(o.Copied, copied)
		return json.Marshal(o)
	})
	return err
}
