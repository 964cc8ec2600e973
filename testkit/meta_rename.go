package testkit

import (
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

func mustRename(t *testing.T, m backend.Meta, id backend.VolumeID, newName string) backend.VolumeInfo {
	t.Helper()
	info, err := m.RenameVolume(t.Context(), id, newName)
	if err != nil {
		t.Fatalf("RenameVolume(%s, %q): %v", id, newName, err)
	}
	return info
}

var metaRenameCases = []metaCase{
	{"RenamedVolumeIsTheSameUnderAnotherName", func(t *testing.T, m backend.Meta) {
		v := mustCreate(t, m, "old/v", 2)
		lease := mustOpen(t, m, "old/v", "gw", backend.OpenExclusive)
		seg := mustAllocate(t, m, lease, 1)
		mustClose(t, m, lease)
		if got := mustRename(t, m, v.ID, "/new/dir/v"); got.ID != v.ID || got.Name != "new/dir/v" || got.Size != v.Size || got.Epoch != lease.Epoch {
			t.Errorf("renamed: %+v, was %+v", got, v)
		}
		if got := volumeNames(t, m, ""); got != "new/dir/v" {
			t.Errorf("volumes: %s", got)
		}
		_, err := m.Volume(t.Context(), "old/v")
		wantErr(t, err, backend.ErrNotFound)
		if got, err := m.Segment(t.Context(), v.ID, 1); err != nil {
			t.Errorf("segment of a renamed volume: %v", err)
		} else {
			wantSameSegment(t, got, seg)
		}
		mustClose(t, m, mustOpen(t, m, "new/dir/v", "gw", backend.OpenExclusive))
		mustCreate(t, m, "old", 1) // its directory went with it
	}},
	{"NameTradesPlaceWithADirectory", func(t *testing.T, m backend.Meta) {
		v := mustCreate(t, m, "a", 1)
		mustRename(t, m, v.ID, "a/b/c")
		mustRename(t, m, v.ID, "a/b")
		mustRename(t, m, v.ID, "a")
		if got := volumeNames(t, m, ""); got != "a" {
			t.Errorf("volumes: %s", got)
		}
	}},
	{"RenameToTheNameThatItHasIsNoError", func(t *testing.T, m backend.Meta) {
		v := mustCreate(t, m, "v", 1)
		lease := mustOpen(t, m, "v", "gw", backend.OpenExclusive) // not even while it is open
		if got := mustRename(t, m, v.ID, "v"); got.Name != "v" {
			t.Errorf("renamed: %+v", got)
		}
		mustClose(t, m, lease)
	}},
	{"RefusedRenameChangesNothing", func(t *testing.T, m backend.Meta) {
		v := mustCreate(t, m, "dir/v", 1)
		mustCreate(t, m, "taken", 1)
		mustCreate(t, m, "other/w", 1)
		for newName, want := range map[string]error{
			"taken": backend.ErrExists, "taken/below": backend.ErrExists, "other": backend.ErrExists,
			"": backend.ErrInvalid, "../v": backend.ErrInvalid, "dir/": backend.ErrInvalid,
		} {
			_, err := m.RenameVolume(t.Context(), v.ID, newName)
			wantErr(t, err, want)
		}
		if got := volumeNames(t, m, ""); got != "dir/v other/w taken" {
			t.Errorf("volumes: %s", got)
		}
		if got, err := m.Volume(t.Context(), "dir/v"); err != nil || got.ID != v.ID {
			t.Errorf("the volume is %+v, %v", got, err)
		}
	}},
	{"OpenVolumeIsNotRenamed", func(t *testing.T, m backend.Meta) {
		for name, mode := range map[string]backend.OpenMode{"exclusive": backend.OpenExclusive, "taken": backend.OpenTakeOver} {
			v := mustCreate(t, m, name, 1)
			lease := mustOpen(t, m, name, "gateway-7", mode)
			_, err := m.RenameVolume(t.Context(), v.ID, name+"2")
			wantErr(t, err, backend.ErrBusy, "gateway-7")
			mustClose(t, m, lease)
			mustRename(t, m, v.ID, name+"2")
		}
	}},
	{"OnlyActiveVolumesAreRenamed", func(t *testing.T, m backend.Meta) {
		v := mustCreate(t, m, "v", 1)
		mustRemove(t, m, "v")
		_, err := m.RenameVolume(t.Context(), v.ID, "w")
		wantErr(t, err, backend.ErrNotFound, "recycle bin")
		_, err = m.RenameVolume(t.Context(), 99, "w")
		wantErr(t, err, backend.ErrNotFound)
	}},
}
