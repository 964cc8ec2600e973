package testkit

import (
	"fmt"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

func searcherOf(t *testing.T, m backend.Meta) backend.Searcher {
	s, ok := m.(backend.Searcher)
	if !ok {
		t.Skip("it is no backend.Searcher")
	}
	return s
}

var metaSearchCases = []metaCase{
	{"SearchFindsNamesByTheirBeginning", func(t *testing.T, m backend.Meta) {
		s := searcherOf(t, m)
		for _, name := range []string{"a", "d/v/x/y", "d/v.1", "d/v.2/z", "d/v2"} {
			mustCreate(t, m, name, 1)
		}
		for prefixes, want := range map[string]string{"d/v/ d/v.": "d/v.1 d/v.2/z d/v/x/y", "a a": "a", "a/ missing/ b": ""} {
			found, err := s.SearchVolumes(t.Context(), "", strings.Fields(prefixes))
			var names []string
			for _, v := range found {
				names = append(names, v.Name)
			}
			if err != nil || strings.Join(names, " ") != want {
				t.Errorf("%q finds %q, %v, want %q", prefixes, names, err, want)
			}
		}
	}},
	{"SearchFollowsTheRecycleBin", func(t *testing.T, m backend.Meta) {
		s := searcherOf(t, m)
		search := func(idOrName any) (ids []backend.VolumeID) {
			found, err := s.SearchRecycled(t.Context(), fmt.Sprint(idOrName))
			if err != nil {
				t.Fatal(err)
			}
			for _, v := range found {
				ids = append(ids, v.ID)
			}
			return ids
		}
		removed := func(name string) backend.VolumeID {
			mustCreate(t, m, name, 1)
			return mustRemove(t, m, name).ID
		}
		first, other := removed("v"), removed("w")
		wantIDs(t, search("v"), first)
		second := removed("v")
		wantIDs(t, search("v"), first, second)
		wantIDs(t, search(uint64(other)), other)
		if _, err := m.RecoverVolume(t.Context(), first, "w"); err != nil {
			t.Fatal(err)
		}
		wantIDs(t, search(uint64(first)))
		mustRemove(t, m, "w")
		wantIDs(t, search("v"), second)
		wantIDs(t, search("w"), other, first)
	}},
}
