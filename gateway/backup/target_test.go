package backup

import (
	"errors"
	"fmt"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/backup/objects"
)

func FuzzTarget(f *testing.F) {
	f.Add([]byte(`{"name":"a","url":"s3://bucket/p","endpoint":"http://host:1","access_key":"a","secret_key":"b"}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		target, err := decodeTarget(backend.Record{Key: targetPrefix + "a", Data: data})
		if err != nil {
			return
		}
		if printed := fmt.Sprintf("%+v", target); printed != target.URL {
			t.Errorf("a log would show %s", printed)
		}
		if _, err := objects.Open(target.Location); err != nil && !errors.Is(err, backend.ErrInvalid) {
			t.Error(err)
		}
	})
}

func FuzzOrigin(f *testing.F) {
	f.Add([]byte(`{"from":{"url":"s3://bucket/p","secret_key":"b"},"ref":{}}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		o, err := decodeOrigin(backend.Record{Key: backend.BackupRecord(1), Data: data})
		if err == nil {
			_, err = objects.Open(o.From.Location)
		}
		if err != nil && !errors.Is(err, backend.ErrInvalid) {
			t.Error(err)
		}
	})
}
