package events

import (
	"fmt"
	"testing"
)

func TestEventsFollowAVolumeAndNotItsName(t *testing.T) {
	log := Log{
		{ID: 1, Action: "volume resize", Subject: "a"}, // It is older than the log.
		{ID: 2, Action: "volume rename", Subject: "/a", Detail: "new name b", VolumeID: 1},
		{ID: 3, Action: "volume snapshot create", Subject: "b@s"},
		{ID: 4, Action: "volume create", Subject: "a", VolumeID: 2},
		{ID: 5, Action: "volume rm", Subject: "b", VolumeID: 1},
		{ID: 6, Action: "backup done", Subject: "b to /nas"},
		{ID: 7, Action: "backup restore", Subject: "b"},
		{ID: 8, Action: "volume recover", Subject: "c", Detail: "new name c", VolumeID: 1},
		{ID: 9, Action: "volume import", Subject: "b", Detail: "overwrite"},
		{ID: 10, Action: "volume rm", Subject: "a", VolumeID: 2},
		{ID: 11, Action: "volume clone", Subject: "a", Detail: "source c@s", VolumeID: 4},
		{ID: 12, Action: "volume purge", Subject: "a", VolumeID: 2},
		{ID: 13, Action: "volume create", Subject: "d"}, // An earlier release stores no IDs.
		{ID: 14, Action: "volume rm", Subject: "d"},
		{ID: 15, Action: "volume recover", Subject: "d"},
		{ID: 16, Action: "volume create", Subject: "e", VolumeID: 6}, // Its removal has no event.
		{ID: 17, Action: "volume create", Subject: "e", VolumeID: 7},
		{ID: 18, Action: "volume rm", Subject: "e", VolumeID: 7},
		{ID: 19, Action: "volume purge", Subject: "e", VolumeID: 7},
	}
	for f, want := range map[Filter]string{
		{Volume: "a"}:                      "[11]",
		{Volume: "b"}:                      "[7 9]",
		{Volume: "/c"}:                     "[1 2 3 5 6 8 11]",
		{Volume: "d"}:                      "[13 14 15]",
		{Volume: "e"}:                      "[17 18 19]",
		{Volume: "f"}:                      "[]",
		{Volume: "c", Before: 6, Limit: 2}: "[3 5]",
	} {
		var got []uint64
		for _, e := range log.Find(f) {
			got = append(got, e.ID)
		}
		if fmt.Sprint(got) != want {
			t.Errorf("%+v finds %v, want %s", f, got, want)
		}
	}
}
