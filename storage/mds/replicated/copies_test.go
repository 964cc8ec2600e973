package replicated_test

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/storage/mds/backup"
	"github.com/opencurve/curve-nbd/storage/mds/keeper"
	"github.com/opencurve/curve-nbd/storage/mds/replicated"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// holder is the keeper of chunkserver 1.
type holder struct {
	*keeper.Keeper
	o    *one
	dir  string
	meta *remote.Meta
	stop func()
}

// startHolder has a copy of the metadata kept in dir.
func (o *one) startHolder(dir string) *holder {
	o.t.Helper()
	meta, err := remote.DialMeta([]string{o.address}, remote.MetaOptions{Dialer: virtual.Dial})
	if err != nil {
		o.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	h := &holder{o: o, dir: dir, meta: meta, Keeper: keeper.New(keeper.Options{
		Dir: dir, Server: 1, MDS: meta, Chunkservers: func() []string { return nil }, Every: 5 * time.Millisecond, Log: testLog(o.t),
	})}
	done := make(chan struct{})
	go func() {
		defer close(done)
		h.Run(ctx)
	}()
	h.stop = func() {
		cancel()
		<-done
		meta.Close()
	}
	o.t.Cleanup(h.stop)
	return h
}

func (h *holder) copies() []*pb.MetadataCopy {
	h.o.t.Helper()
	list, err := h.Service().ListCopies(h.o.t.Context(), nil)
	if err != nil {
		h.o.t.Fatal(err)
	}
	return list.GetCopies()
}

// awaitCopy waits until the copy has the last change of the metadata.
func (h *holder) awaitCopy() {
	h.o.t.Helper()
	h.o.store()
	eventually(h.o.t, "the copy is up to date", func() bool {
		now, err := h.meta.MetadataChanges(h.o.t.Context(), &pb.GetChangesRequest{Server: 1})
		if err != nil {
			h.o.t.Fatal(err)
		}
		c := h.copies()
		return len(c) > 0 && c[0].GetProgress().GetIndex() == now.GetNow().GetIndex() && c[0].GetProgress().GetHistory() == now.GetNow().GetHistory()
	})
}

// awaitAsked waits until the MDS was asked for changes, and the answer was heeded.
func (h *holder) awaitAsked() {
	h.o.t.Helper()
	for range 2 { // what follows the first answer is done before the second question
		asked := time.Now()
		eventually(h.o.t, "the MDS was asked", func() bool {
			list, err := h.Service().ListCopies(h.o.t.Context(), nil)
			return err == nil && time.Duration(list.GetHeardMs())*time.Millisecond < time.Since(asked)-5*time.Millisecond
		})
	}
}

// mark returns that of a metadata file that nobody has open.
func mark(t *testing.T, path string) store.Mark {
	t.Helper()
	s, err := store.OpenState(path)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	return s.Mark()
}

func create(t *testing.T, m interface {
	CreateVolume(context.Context, backend.VolumeSpec) (backend.VolumeInfo, error)
}, names ...string) {
	t.Helper()
	for _, name := range names {
		if _, err := m.CreateVolume(t.Context(), backend.VolumeSpec{Name: name, Size: 1 << 30}); err != nil {
			t.Fatal(err)
		}
	}
}

func TestCopyOfAChunkserverIsTheMetadata(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		o := startOne(t)
		m := o.withCopyset()
		create(t, m, "a", "pg")
		h := o.startHolder(t.TempDir())
		h.awaitCopy()
		fetched, err := os.Stat(filepath.Join(h.dir, keeper.FileName))
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{"b", "c"} {
			giveOut(t, m, name, 0)
			h.awaitCopy()
		}
		if _, err := m.RemoveVolume(t.Context(), "a"); err != nil {
			t.Fatal(err)
		}
		h.awaitCopy()
		if now, err := os.Stat(filepath.Join(h.dir, keeper.FileName)); err != nil || !os.SameFile(fetched, now) {
			t.Errorf("changes had the copy fetched again (%v)", err)
		}
		h.stop()

		// The disk goes bad while the chunkserver is down, and while it runs.
		create(t, m, "d")
		path := filepath.Join(h.dir, keeper.FileName)
		flip(t, path)
		if _, err := store.OpenState(path); err == nil {
			t.Fatal("the copy is not damaged")
		}
		h = o.startHolder(h.dir)
		h.awaitCopy()
		flip(t, path)
		create(t, m, "e")
		h.awaitCopy()
		h.stop()
		o.stop()
		if got, want := mark(t, path), mark(t, filepath.Join(o.dir, replicated.FileName)); got != want {
			t.Errorf("the copy is at %+v, the metadata at %+v", got, want)
		}
	})
}

// TestCopyThatLacksEntriesIsFetched: the log of the MDS was cut while the chunkserver was down.
func TestCopyThatLacksEntriesIsFetched(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		o := newOne(t)
		o.opts = func(r *replicated.Options) { r.LogLimit = 1 }
		if err := o.start(); err != nil {
			t.Fatal(err)
		}
		o.withCopyset()
		h := o.startHolder(t.TempDir())
		h.awaitCopy()
		h.stop()
		before := mark(t, filepath.Join(h.dir, keeper.FileName))
		for i := range 300 {
			if err := put(t.Context(), o.store(), fmt.Sprint("zz", i), "v"); err != nil {
				t.Fatal(err)
			}
		}
		if err := o.member.CutLog(); err != nil {
			t.Fatal(err)
		}
		h = o.startHolder(h.dir)
		now, err := h.meta.MetadataChanges(t.Context(), &pb.GetChangesRequest{Server: 1, Index: before.Index, Hash: before.Hash})
		if err != nil || !now.GetGetFile() {
			t.Errorf("the log was cut, but the MDS does not say so: %v, %d entries", err, len(now.GetEntries()))
		}
		h.awaitCopy()
	})
}

// flip changes every page of a file, which may be in use.
func flip(t *testing.T, path string) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	b, err := io.ReadAll(f)
	for i := 10; i < len(b); i += 90 {
		b[i] ^= 1
	}
	if err == nil {
		_, err = f.WriteAt(b, 0)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// TestCopyOutlivesARestore: what a restore from an old backup has lost stays with the chunkservers
// until somebody accepts that.
func TestCopyOutlivesARestore(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		o := startOne(t)
		m := o.withCopyset()
		create(t, m, "old")
		file := filepath.Join(t.TempDir(), "backup")
		if _, err := backup.Write(file, false, backup.Description{Cluster: o.member.Cluster(), At: time.Now()}, o.member.CopyTo); err != nil {
			t.Fatal(err)
		}
		create(t, m, "new", "newer")
		h := o.startHolder(t.TempDir())
		h.awaitCopy()

		o.stop()
		o.dir = filepath.Join(t.TempDir(), "restored")
		b, err := backup.Open(file)
		if err != nil {
			t.Fatal(err)
		}
		defer b.Close()
		if err := backup.Restore(b, filepath.Join(o.dir, replicated.FileName), time.Now()); err != nil {
			t.Fatal(err)
		}
		if err := o.start(); err != nil {
			t.Fatal(err)
		}
		h.awaitCopy()
		if c := h.copies(); len(c) != 2 || c[0].GetVolumes() != 1 || !c[1].GetReplaced() || c[1].GetVolumes() != 3 {
			t.Errorf("after the restore there are %v, want a copy of it and one from before", c)
		}
		if err := o.store().Update(t.Context(), func(tx store.Txn) error { return store.PutRestored(tx, nil) }); err != nil {
			t.Fatal(err)
		}
		eventually(t, "only the present copy is left", func() bool { return len(h.copies()) == 1 })
	})
}

// TestCopyOutlivesAnEmptyMDS: whoever starts an MDS on an empty directory, after the loss of all, must
// not lose the copies, too. The empty one knows no chunkserver that should have a copy.
func TestCopyOutlivesAnEmptyMDS(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		o := startOne(t)
		create(t, o.withCopyset(), "precious")
		h := o.startHolder(t.TempDir())
		h.awaitCopy()
		o.stop()
		o.dir = t.TempDir()
		if err := o.start(); err != nil {
			t.Fatal(err)
		}
		o.store()
		h.stop() // its client would stay with the cluster that it knows
		h = o.startHolder(h.dir)
		h.awaitAsked()
		o.withCopyset() // now it does
		h.awaitAsked()
		if c := h.copies(); len(c) != 1 || c[0].GetVolumes() != 1 {
			t.Errorf("the chunkserver has %v, want its copy with a volume", c)
		}
	})
}

// TestNoCopyOfOlderMetadata: an MDS that starts on an old copy of its directory does not pull the
// chunkservers down with it.
func TestNoCopyOfOlderMetadata(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		o := startOne(t)
		m := o.withCopyset()
		create(t, m, "old")
		o.stop()
		old := o.copyOfDir()
		if err := o.start(); err != nil {
			t.Fatal(err)
		}
		create(t, o.currentMDS(), "new", "newer")
		h := o.startHolder(t.TempDir())
		h.awaitCopy()
		o.stop()
		o.dir = old
		if err := o.start(); err != nil {
			t.Fatal(err)
		}
		o.store()
		h.awaitAsked()
		if c := h.copies(); len(c) != 1 || c[0].GetVolumes() != 3 {
			t.Errorf("the chunkserver has %v, want its copy with 3 volumes", c)
		}
		create(t, o.currentMDS(), "a", "b", "c", "d", "e", "f") // now it has made more changes than it lacks
		h.awaitAsked()
		if c := h.copies(); len(c) != 1 || c[0].GetVolumes() != 3 {
			t.Errorf("the chunkserver has %v, want its copy with 3 volumes", c)
		}
	})
}
