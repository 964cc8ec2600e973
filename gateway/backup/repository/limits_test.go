package repository

import "testing"

func TestWorkReportsHowMuchOfEachLimitIsUsed(t *testing.T) {
	r, used := newRig(t, 1), map[string]int{}
	r.repo.ReportUse(func(u Use) { used[u.Units] = u.Used })
	var ref Ref
	for i := range int64(3) {
		r.write(i*frameSize, block)
		ref = r.backUp()
	}
	must(r.repo.Catalog(t.Context()))
	must(r.repo.ListVolume(t.Context(), "other"))                           // says nothing about the whole place
	packs := len(must(r.List(t.Context(), packObject(ref.Series, "")))) + 1 // with the draft
	if used["backups"] != 3 || used["packs"] != packs || used["bytes in the manifest of a backup"] == 0 {
		t.Errorf("reported %v, want 3 backups, %d packs and a manifest", used, packs)
	}
}
