package chunkstore_test

import (
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

func (r *rig) fileContent(path string) []byte {
	r.Helper()
	f, err := r.fs.Open(path)
	must(r, err)
	b := make([]byte, 1<<20)
	n, _ := f.ReadAt(b, 0)
	return b[:n]
}

// replaceFile replaces a file behind the store's back; nil removes it.
func (r *rig) replaceFile(path string, with []byte) {
	r.Helper()
	_ = r.fs.Remove(path) // it may be missing
	if with != nil {
		f, err := r.fs.Create(path)
		must(r, err)
		_, err = f.WriteAt(with, 0)
		must(r, err)
	}
}

func (r *rig) trimChunk() error { return r.do(backend.OpTrim, 0, make([]byte, testChunk.Size), 0) }

func TestLostFileIsAnErrorThatNamesItsCure(t *testing.T) {
	for _, loss := range []string{"missing", "empty", "old copy"} {
		for _, cure := range []string{"put back", "trim", "accept"} {
			t.Run(loss+", "+cure, func(t *testing.T) {
				r := newRig(t, crashfs.Options{})
				r.write(0, content(1, block))
				r.reopen()
				left := map[string][]byte{"empty": {}, "old copy": r.fileContent(testChunkPath)}[loss]
				r.write(0, content(2, block))
				must(r, r.flush())
				good := r.fileContent(testChunkPath)
				r.fs = r.fs.Kill()
				r.replaceFile(testChunkPath, left)
				for range 2 { // a restart does not forget it
					r.restart(r.fs)
					if said := r.store.MissingFiles(); (loss == "missing") != strings.Contains(said, testChunkPath) {
						t.Errorf("before any read, the missing files are %q", said)
					}
					_, err := r.read(0, block)
					r.wantError("read", err, backend.ErrChecksum)
					for _, part := range []string{loss, testChunkPath, "put the file back", manifestPath} {
						if err != nil && !strings.Contains(err.Error(), part) {
							t.Errorf("%q does not say %q", err, part)
						}
					}
					r.wantError("write", r.do(backend.OpWrite, block, content(3, block), 0), backend.ErrChecksum)
				}
				want := make([]byte, block)
				switch cure {
				case "put back":
					r.replaceFile(testChunkPath, good)
					want = content(2, block)
				case "trim":
					must(r, r.trimChunk())
				case "accept":
					r.replaceFile(manifestPath, nil)
					if loss == "old copy" {
						want = content(1, block)
					}
				}
				if said := r.store.MissingFiles(); said != "" && cure != "accept" {
					t.Errorf("after the cure: %s", said)
				}
				r.reopen()
				r.wantContent(0, want)
			})
		}
	}
}

func TestLostLayerDoesNotShowOlderData(t *testing.T) {
	r := newRig(t, crashfs.Options{})
	snapshot := func() {
		must(r, r.store.SetVersions(t.Context(), map[backend.VolumeID]chunkstore.Versions{1: {Head: 2, Snapshots: []uint32{1}}}))
	}
	r.write(0, content(1, block))
	snapshot()
	r.write(0, content(2, block))
	must(r, r.store.Close())
	must(r, r.fs.Remove(storeDir+"/34/0000020000001234"))
	r.open()
	snapshot()
	_, err := r.read(0, block)
	r.wantError("read", err, backend.ErrChecksum)
}

// A directory of an older release has no manifest. Its files are protected from the first start on.
func TestManifestIsMadeFromTheDirectory(t *testing.T) {
	for name, was := range map[string][]byte{"none": nil, "empty": {}, "garbage": content(5, 100)} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, crashfs.Options{})
			r.write(0, content(1, block))
			must(r, r.store.Close())
			r.replaceFile(manifestPath, was)
			r.open()
			must(r, r.store.Close())
			good := r.fileContent(testChunkPath)
			r.replaceFile(testChunkPath, nil)
			r.open()
			_, err := r.read(0, block)
			r.wantError("read", err, backend.ErrChecksum)
			r.replaceFile(testChunkPath, good)
			r.wantContent(0, content(1, block))
		})
	}
}

func TestChunksCanBeRemovedWhenTheManifestCannotBeWritten(t *testing.T) {
	for _, failing := range []crashfs.OpKind{crashfs.OpWrite, crashfs.OpSyncData} {
		r := newRig(t, crashfs.Options{})
		r.write(0, content(1, block))
		r.reopen()
		r.fs.OnCall(func(c crashfs.Call) error {
			if c.Op == failing && c.Path == manifestPath {
				return unix.ENOSPC
			}
			return nil
		})
		must(r, r.trimChunk())
		must(r, r.flush())
		machine := r.fs
		for seed := range uint64(8) {
			r.restart(machine.Crash(seed))
			r.wantContent(0, make([]byte, block))
		}
	}
}
