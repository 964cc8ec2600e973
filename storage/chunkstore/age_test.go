package chunkstore_test

import (
	"bytes"
	"errors"
	"io"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

func readWhole(t *testing.T, fs *crashfs.FS, path string) []byte {
	t.Helper()
	f, err := fs.Open(path)
	must(t, err)
	defer f.Close()
	b := make([]byte, 1<<20)
	n, err := f.ReadAt(b, 0)
	if err != nil && !errors.Is(err, io.EOF) {
		t.Fatal(err)
	}
	return b[:n]
}

// replaceFile does what a restore from a backup does.
func replaceFile(t *testing.T, fs *crashfs.FS, path string, content []byte) {
	t.Helper()
	must(t, fs.Remove(path))
	f, err := fs.Create(path)
	must(t, err)
	if _, err := f.WriteAt(content, 0); err != nil {
		t.Fatal(err)
	}
	must(t, errors.Join(f.SyncData(), f.Close()))
}

func TestFileThatIsNotWhatItWasIsDamage(t *testing.T) {
	for _, tc := range []struct {
		name   string
		damage func(*testing.T, *crashfs.FS, []byte)
	}{
		{"missing", func(t *testing.T, fs *crashfs.FS, _ []byte) {
			must(t, fs.Remove(testChunkPath))
		}},
		{"an old copy", func(t *testing.T, fs *crashfs.FS, old []byte) { replaceFile(t, fs, testChunkPath, old) }},
		{"empty", func(t *testing.T, fs *crashfs.FS, _ []byte) { replaceFile(t, fs, testChunkPath, nil) }},
	} {
		t.Run(tc.name, func(t *testing.T) {
			r := newRig(t, crashfs.Options{})
			r.write(0, content(1, 4*block))
			r.reopen()
			old := readWhole(t, r.fs, testChunkPath)
			r.write(0, content(2, 4*block))
			age, exists := r.store.Age(testChunk.ID)
			if age == 0 || !exists {
				t.Fatalf("age %d, exists %v", age, exists)
			}
			r.reopen()
			r.store.Expect(testChunk.ID, age)
			r.wantContent(0, content(2, 4*block)) // as it was left

			must(t, r.store.Close())
			tc.damage(t, r.fs, old)
			r.reopen()
			r.store.Expect(testChunk.ID, age)
			_, err := r.read(0, block)
			r.wantError("read", err, backend.ErrChecksum)
			r.wantError("write", r.do(backend.OpWrite, 0, content(3, block), 0), backend.ErrChecksum)
			r.wantError("trim of the whole chunk", r.do(backend.OpTrim, 0, make([]byte, modelChunkSize), 0), nil)
			r.write(0, content(4, block))
			r.wantContent(0, content(4, block))
			r.reopen()
			r.store.Expect(testChunk.ID, age) // the new file is older than that
			r.wantContent(0, content(4, block))
		})
	}
}

func TestLostBlockStaysLostUntilItIsWritten(t *testing.T) {
	r := newRig(t, crashfs.Options{})
	r.write(0, content(1, 4*block))
	r.write(block, chunkstore.LostBlock)
	for range 2 {
		_, err := r.read(0, 4*block)
		r.wantError("read", err, backend.ErrChecksum)
		r.wantError("write of a part", r.do(backend.OpWrite, block, content(2, 512), 0), backend.ErrChecksum)
		if bad, err := r.store.Damaged(t.Context(), testChunk, 1, nil); err != nil || len(bad) != 1 || bad[0] != 1 {
			t.Errorf("damaged are %v, %v", bad, err)
		}
		must(t, r.flush())
		after := r.fs.Crash(1) // the dirty mark makes the next store compute the checksums
		must(t, r.store.Close())
		r.fs = after
		r.open()
	}
	sent := 0
	_, err := r.store.Blocks(t.Context(), testChunk, 1, 0, 4, nil, true, func(i int, data []byte) error {
		sent++
		if bytes.Equal(data, chunkstore.LostBlock) != (i == 1) {
			t.Errorf("block %d begins with %.20q", i, data)
		}
		return nil
	})
	if err != nil || sent != 4 {
		t.Errorf("%d blocks were sent, %v", sent, err)
	}
	r.write(block, content(3, block))
	r.wantContent(block, content(3, block))
}
