package repository

import (
	"slices"
	"testing"
)

func TestManifestsDoNotGrowWithTheNumberOfBackups(t *testing.T) {
	r := newRig(t, 1)
	var ref Ref
	for i := range int64(3 * crowd) {
		r.write(i*frameSize, block)
		ref = r.backUp()
	}
	if packs := len(must(r.repo.Manifest(t.Context(), ref)).Packs); packs > crowd+3 {
		t.Errorf("the last manifest names %d packs", packs)
	}
	r.expect(ref, r.blocks)
}

func TestRecentBackupsAreFoundAfterARename(t *testing.T) {
	r := newRig(t, 1)
	r.write(0, block)
	ref := r.backUp()
	if found := must(r.repo.ListRecent(t.Context(), ref.Series, "renamed")); !slices.Equal(found, []Ref{ref}) {
		t.Errorf("found %v, want %v", found, ref)
	}
}
