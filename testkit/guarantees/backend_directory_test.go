package guarantees

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/storage/storekey"
)

// directory is a data directory.
type directory struct {
	path string
	keys *storekey.Ring
}

func startDirectory(t *testing.T) storage {
	return &directory{filepath.Join(t.TempDir(), "data"), storekey.Load(filepath.Join(t.TempDir(), storekey.FileName))}
}

func (d *directory) connect(_ context.Context, owner string) (*link, error) {
	b, err := embedded.Open(d.path, embedded.Options{Owner: owner, Log: quiet, StoreKeys: d.keys})
	if err != nil {
		return nil, err
	}
	return &link{meta: b.Meta(), chunks: b.Chunks(), sever: d.fork, close: func() { b.Close() }}, nil
}

// fork goes on with a copy of the files as they are now, which is what a killed process leaves behind. It begins again
// if work in the background has renamed a file meanwhile.
func (d *directory) fork() error {
	for files := os.DirFS(d.path); ; {
		d.path += "+"
		if err := os.CopyFS(d.path, files); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
}

func (d *directory) chunkDir() string { return d.path }
