package backup_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/backup"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/testkit"
)

var cluster = backup.Description{Cluster: "c1", Members: []string{"10.0.0.1:6700"}, At: time.Unix(1_700_000_000, 0).UTC()}

var must = testkit.Must

// metadata writes the file of a group with one volume, and what it has given out.
func metadata(t *testing.T) func(io.Writer) error {
	t.Helper()
	return metadataAt(t, filepath.Join(t.TempDir(), "meta.db"))
}

func metadataAt(t *testing.T, path string) func(io.Writer) error {
	t.Helper()
	s, err := store.OpenState(path)
	must(t, err)
	t.Cleanup(func() { s.Close() })
	if _, err := s.Found("first"); err != nil {
		t.Fatal(err)
	}
	group := []*store.Pending{store.NewPending(func(tx store.Txn) error {
		if _, err := store.ChunkIDs.Take(tx, 64); err != nil {
			return err
		}
		v := &store.Volume{ID: 7, Name: "pg", Size: 1 << 30, Geometry: backend.Geometry{}.WithDefaults(), State: backend.VolumeActive, Epoch: 3, Lease: store.NewLease("gw")}
		return errors.Join(store.VolumeIDs.Skip(tx, 7), store.PutVolume(tx, v))
	})}
	changes, _, err := s.Try(group)
	if err == nil {
		err = s.Apply([]store.LogEntry{{Index: 2, Term: 1, Changes: changes}})
	}
	must(t, err)
	return func(w io.Writer) error {
		_, err := s.WriteTo(w)
		return err
	}
}

func TestRestoredMetadataGiveNoIDTwice(t *testing.T) {
	file := filepath.Join(t.TempDir(), "b")
	if _, err := backup.Write(file, false, cluster, metadata(t)); err != nil {
		t.Fatal(err)
	}
	b, err := backup.Open(file)
	must(t, err)
	defer b.Close()
	if b.Cluster != cluster.Cluster || !b.At.Equal(cluster.At) || !slices.Equal(b.Members, cluster.Members) {
		t.Errorf("it says that it is of %+v, want %+v", b.Description, cluster)
	}
	path := filepath.Join(t.TempDir(), "new", "meta.db")
	must(t, backup.Restore(b, path, time.Now()))
	s, err := store.OpenState(path)
	must(t, err)
	defer s.Close()
	founder, err := s.Found("second") // it starts as the first of a new group
	if err != nil || founder.ID <= 1 {
		t.Errorf("the new group is founded by %+v, %v: want another member than the first of the old one", founder, err)
	}
	err = s.View(t.Context(), func(tx store.Txn) error {
		v, err := store.GetVolume(tx, 7)
		if err != nil {
			return err
		}
		if v.Name != "pg" || !v.Restored || v.Floor < 3+1<<20 {
			t.Errorf("volume %+v: want the next epoch to be a much later one", v)
		}
		for counter, had := range map[store.Counter]uint64{store.VolumeIDs: 7, store.ChunkIDs: 64, store.SessionIDs: 0} {
			if last, err := counter.Last(tx); err != nil || last < had+1<<20 {
				t.Errorf("%s goes on after %d, %v: the backup had %d", counter, last, err, had)
			}
		}
		r, err := store.GetRestored(tx)
		if err != nil || r == nil || r.After != 64 || r.UpTo < 64+1<<20 || r.BackupAt != cluster.At.UnixNano() {
			t.Errorf("restored %+v, %v", r, err)
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}

func TestWhatIsNoWholeBackupIsRefused(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "b")
	if _, err := backup.Write(file, false, cluster, metadata(t)); err != nil {
		t.Fatal(err)
	}
	whole, err := os.ReadFile(file)
	must(t, err)
	refused := func(what string, content []byte, want ...error) {
		t.Helper()
		must(t, os.WriteFile(file, content, 0o600))
		b, err := backup.Open(file)
		if err == nil {
			b.Close()
		}
		if !slices.ContainsFunc(want, func(e error) bool { return errors.Is(err, e) }) {
			t.Errorf("%s: %v, want %v", what, err, want)
		}
	}
	refused("an empty file", nil, backend.ErrInvalid)
	refused("another file", []byte("PK and so on, of another program, long enough"), backend.ErrInvalid)
	for _, n := range []int{3, 16, 30, 100, len(whole) / 2, len(whole) - 1} {
		refused("a file that was cut short", whole[:n], backend.ErrChecksum)
	}
	refused("a file that goes on", append(slices.Clone(whole), 0), backend.ErrChecksum)
	for at := 24; at < len(whole); at += 997 {
		altered := slices.Clone(whole)
		altered[at] ^= 4
		refused("an altered file", altered, backend.ErrChecksum)
	}
}

func TestRestoreChangesNothingWhereItIsRefused(t *testing.T) {
	file := filepath.Join(t.TempDir(), "b")
	if _, err := backup.Write(file, false, cluster, metadata(t)); err != nil {
		t.Fatal(err)
	}
	if _, err := backup.Write(file, false, cluster, metadata(t)); !errors.Is(err, backend.ErrExists) {
		t.Errorf("a backup over another: %v", err)
	}
	b, err := backup.Open(file)
	must(t, err)
	defer b.Close()
	for _, name := range []string{"meta.db", "log", "photo.jpg"} {
		dir := t.TempDir()
		must(t, os.WriteFile(filepath.Join(dir, name), []byte("mine"), 0o600))
		if err := backup.Restore(b, filepath.Join(dir, "meta.db"), time.Now()); !errors.Is(err, backend.ErrExists) {
			t.Errorf("restore beside %s: %v", name, err)
		}
		entries, err := os.ReadDir(dir)
		if text, _ := os.ReadFile(filepath.Join(dir, name)); err != nil || len(entries) != 1 || string(text) != "mine" {
			t.Errorf("after a restore beside %s there are %v, %v", name, entries, err)
		}
	}

	// A file that is whole, but not of an MDS.
	if _, err := backup.Write(file, true, cluster, func(w io.Writer) error { _, err := w.Write(make([]byte, 64<<10)); return err }); err != nil {
		t.Fatal(err)
	}
	foreign, err := backup.Open(file)
	must(t, err)
	defer foreign.Close()
	dir := filepath.Join(t.TempDir(), "new")
	if err := backup.Restore(foreign, filepath.Join(dir, "meta.db"), time.Now()); err == nil {
		t.Error("a restore of zeros succeeds")
	}
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a failed restore leaves %s (%v)", dir, err)
	}
}

func TestBackupThatFailsLeavesNothing(t *testing.T) {
	dir := t.TempDir()
	cut := errors.New("the MDS is gone")
	_, err := backup.Write(filepath.Join(dir, "b"), false, cluster, func(w io.Writer) error {
		_, err := w.Write(make([]byte, 1<<20))
		return errors.Join(err, cut)
	})
	if !errors.Is(err, cut) {
		t.Errorf("error %v", err)
	}
	if entries, err := os.ReadDir(dir); err != nil || len(entries) != 0 {
		t.Errorf("there are %v, %v", entries, err)
	}
}

func TestScheduleKeepsTheNewest(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "backups")
	synctest.Test(t, func(t *testing.T) {
		made, trouble := 0, ""
		s := backup.Schedule{
			Dir: dir, Every: time.Hour, Keep: 3,
			Make: func(path string) error {
				made++
				if made == 2 {
					return errors.New("no space")
				}
				return os.WriteFile(path, nil, 0o600)
			},
			Trouble: func(what string) { trouble = what }, Log: slog.New(slog.DiscardHandler),
		}
		run := func(d time.Duration) {
			ctx, cancel := context.WithTimeout(t.Context(), d)
			defer cancel()
			s.Run(ctx)
		}
		run(30 * time.Minute)
		run(20 * time.Minute) // a restart makes no backup before its time
		if made != 1 {
			t.Errorf("%d backups in the first hour, want 1", made)
		}
		run(10*time.Minute + time.Second)
		if trouble == "" {
			t.Error("a backup that fails is no trouble")
		}
		run(9*time.Hour + 30*time.Minute)
		if trouble != "" {
			t.Errorf("still trouble: %s", trouble)
		}
		entries, err := os.ReadDir(dir)
		if made != 12 || len(entries) != 3 || err != nil {
			t.Errorf("%d backups made, of which there are %v, %v: want 12 and the last 3", made, entries, err)
		}
	})
}

func TestBackupsOfAClockThatWasAheadDoNotDisplaceNewOnes(t *testing.T) {
	dir := t.TempDir()
	keep := func(after time.Duration) {
		synctest.Test(t, func(t *testing.T) { // each bubble begins at the same time
			time.Sleep(after)
			ctx, cancel := context.WithTimeout(t.Context(), 90*time.Minute)
			defer cancel()
			s := backup.Schedule{
				Dir: dir, Every: time.Hour, Keep: 2, Trouble: func(string) {}, Log: slog.New(slog.DiscardHandler),
				Make: func(path string) error { return os.WriteFile(path, []byte(after.String()), 0o600) },
			}
			s.Run(ctx)
		})
	}
	keep(365 * 24 * time.Hour)
	keep(0)
	entries, err := os.ReadDir(dir)
	must(t, err)
	if len(entries) != 2 {
		t.Fatalf("it keeps %v", entries)
	}
	for _, e := range entries {
		if text, _ := os.ReadFile(filepath.Join(dir, e.Name())); string(text) != "0s" {
			t.Errorf("it keeps %s instead of a new backup", e.Name())
		}
	}
}

func TestDamagedMetadataMakeNoBackup(t *testing.T) {
	path := filepath.Join(t.TempDir(), "meta.db")
	fill := metadataAt(t, path)
	content, err := os.ReadFile(path)
	must(t, err)
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	must(t, err)
	defer f.Close()
	if _, err := f.Write(bytes.ReplaceAll(content, []byte(`"pg"`), []byte(`"px"`))); err != nil {
		t.Fatal(err)
	}
	if _, err := backup.Write(filepath.Join(t.TempDir(), "b"), false, cluster, fill); !errors.Is(err, backend.ErrChecksum) {
		t.Errorf("a backup of a rotten file: %v", err)
	}
}
