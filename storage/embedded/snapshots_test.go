package embedded_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/embedded"
)

func snapshots(b *embedded.Backend) backend.Snapshots { return b.Meta().(backend.Snapshots) }

func takeSnapshots(t *testing.T, b *embedded.Backend, names ...string) {
	t.Helper()
	made, err := snapshots(b).CreateSnapshots(t.Context(), names)
	must(t, err)
	for i, info := range made {
		if info.Name != names[i] || info.State != backend.VolumeSnapshot {
			t.Errorf("made %+v, asked for %s", info, names[i])
		}
	}
}

// writtenVolume returns an open volume with a chunk that was written.
func writtenVolume(t *testing.T, b *embedded.Backend, name, content string) (backend.Lease, backend.ChunkRef) {
	t.Helper()
	createVolume(t, b, name, 1)
	lease := openVolume(t, b, name)
	chunk := allocate(t, b, lease, 0).Chunks[0]
	must(t, write(b, lease, chunk, content))
	return lease, chunk
}

func wantContent(t *testing.T, b *embedded.Backend, lease backend.Lease, chunk backend.ChunkRef, want string) {
	t.Helper()
	if got := read(t, b, lease, chunk)[:len(want)]; got != want {
		t.Errorf("%s shows %q, expected %q", lease.Volume.Name, got, want)
	}
}

func TestSnapshotsOutliveTheirGateway(t *testing.T) {
	dir := t.TempDir()
	b := openDir(t, dir, embedded.Options{})
	lease, chunk := writtenVolume(t, b, "v", "old.")
	takeSnapshots(t, b, "v@a")
	must(t, write(b, lease, chunk, "new!"))
	for _, opts := range []embedded.Options{{}, {}, {ReadOnly: true}} {
		wantContent(t, b, openVolume(t, b, "v@a"), chunk, "old.")
		wantContent(t, b, openVolume(t, b, "v"), chunk, "new!")
		closeBackend(t, b)
		opts.Inventory = b.Inventory()
		b = openDir(t, dir, opts)
	}
}

// TestSnapshotGoesWithItsVolume into the recycle bin, and back.
func TestSnapshotGoesWithItsVolume(t *testing.T) {
	b := openDir(t, t.TempDir(), embedded.Options{})
	lease, chunk := writtenVolume(t, b, "v", "old.")
	takeSnapshots(t, b, "v@a")
	must(t, write(b, lease, chunk, "new!"))
	closeVolume(t, b, lease)
	shown := openVolume(t, b, "v@a")
	_, err := b.Meta().RemoveVolume(t.Context(), "v")
	wantErr(t, err, backend.ErrBusy, "snapshot")
	_, err = b.Meta().RenameVolume(t.Context(), lease.Volume.ID, "w")
	wantErr(t, err, backend.ErrBusy, "snapshot")
	closeVolume(t, b, shown)
	if _, err := b.Meta().RemoveVolume(t.Context(), "v"); err != nil {
		t.Fatal(err)
	}
	if _, err := b.Meta().RecoverVolume(t.Context(), lease.Volume.ID, "w"); err != nil {
		t.Fatal(err)
	}
	wantContent(t, b, openVolume(t, b, "w@a"), chunk, "old.")
}

func TestRemovedSnapshotGivesItsSpaceBack(t *testing.T) {
	b := openDir(t, t.TempDir(), embedded.Options{})
	lease, chunk := writtenVolume(t, b, "v", "old.")
	before := chunkUsage(t, b, chunk)
	takeSnapshots(t, b, "v@a")
	must(t, write(b, lease, chunk, "new!"))
	shown := openVolume(t, b, "v@a")
	_, err := snapshots(b).RemoveSnapshot(t.Context(), "v@a")
	wantErr(t, err, backend.ErrBusy, "open")
	closeVolume(t, b, shown)
	if _, err := snapshots(b).RemoveSnapshot(t.Context(), "v@a"); err != nil {
		t.Fatal(err)
	}
	for end := time.Now().Add(time.Minute); chunkUsage(t, b, chunk) > before; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("the chunk takes %d bytes, and %d before the snapshot", chunkUsage(t, b, chunk), before)
		}
	}
	wantContent(t, b, lease, chunk, "new!")
}

func TestSnapshotsThatCannotBe(t *testing.T) {
	b := openDir(t, t.TempDir(), embedded.Options{})
	lease, _ := writtenVolume(t, b, "v", "old.")
	takeSnapshots(t, b, "v@a")
	for name, want := range map[string]error{
		"v@a": backend.ErrExists, "v@": backend.ErrInvalid, "v@b/c": backend.ErrInvalid, "v@a@b": backend.ErrInvalid,
		"v": backend.ErrInvalid, "w@a": backend.ErrNotFound, "@a": backend.ErrInvalid,
	} {
		// One that fails leaves nothing of the others.
		_, err := snapshots(b).CreateSnapshots(t.Context(), []string{"v@other", name})
		if !errors.Is(err, want) {
			t.Errorf("%q: %v, expected %v", name, err, want)
		}
	}
	if found, err := snapshots(b).ListSnapshots(t.Context(), ""); err != nil || len(found) != 1 {
		t.Errorf("there are %v, %v", found, err)
	}
	shown := openVolume(t, b, "v@a")
	_, err := b.Meta().AllocateSegment(t.Context(), shown.Volume.ID, shown.Epoch, 0)
	wantErr(t, err, backend.ErrReadOnly)
	for i := range backend.MaxSnapshots - 1 {
		takeSnapshots(t, b, fmt.Sprintf("v@%d", i))
	}
	_, err = snapshots(b).CreateSnapshots(t.Context(), []string{"v@more"})
	wantErr(t, err, backend.ErrInvalid, "at most 256 snapshots: remove some")
	// A removed snapshot that a clone needs still counts, and the error says so.
	source, err := b.Meta().Volume(t.Context(), "v@0")
	if err == nil {
		_, err = b.Meta().(backend.Clones).CloneVolume(t.Context(), source.ID, "clone")
	}
	if err != nil {
		t.Fatal(err)
	}
	if _, err := snapshots(b).RemoveSnapshot(t.Context(), "v@0"); err != nil {
		t.Fatal(err)
	}
	_, err = snapshots(b).CreateSnapshots(t.Context(), []string{"v@more"})
	wantErr(t, err, backend.ErrInvalid, "1 of them", "flatten clones")
	closeVolume(t, b, lease)

	_, err = snapshots(openMemory(t, embedded.Options{})).CreateSnapshots(t.Context(), []string{"v@a"})
	wantErr(t, err, backend.ErrNotSupported, "memory")
}
