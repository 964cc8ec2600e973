package target_test

import (
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	"github.com/opencurve/curve-nbd/scripts/testcu"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// Lacks implements backend.Limited.
func (g *gatedChunks) Lacks() backend.Lacks { return g.lacks }

// The unit is like one on CurveBS, but small enough for the tests of SANITIZE.
func TestLibiscsiPassesOnAUnitWithoutTrim(t *testing.T) {
	tier.SkipQuick(t)
	need.Tools(t, testcu.Program)
	b, err := embedded.OpenMemory(embedded.Options{})
	must(t, err)
	s := setup{luns: []int{}, lacks: backend.Lacks{WholeBlocks: true, NoTrim: true}}
	p := newPortal(b.Meta(), b.Chunks(), s)
	p.makeTarget(t, s)
	_, err = p.gateway.CreateVolume(t.Context(), backend.VolumeSpec{Name: "v", Size: 128 * mib, Geometry: backend.Geometry{BlockSize: 4096}})
	must(t, err)
	_, err = p.registry.AddUnit(t.Context(), targetName, registry.Unit{Volume: "v", LogicalBlock: 512, Removable: true})
	must(t, err)
	p.listen(t, s, b.Close)

	url := "iscsi://" + p.address + "/" + targetName + "/0"
	results, said, err := testcu.Run{Test: testcu.Others, URL: url, Second: url, Limit: 2 * testTimeout}.Do(t.Context())
	must(t, err)
	count := map[testcu.Outcome]int{}
	for _, r := range results {
		count[r.Outcome]++
		if r.Outcome != testcu.Passed && r.Outcome != testcu.Skipped {
			t.Errorf("%s %s: %s\n%s", r.Outcome, r.Name, r.Reason, r.Output(said))
		}
	}
	t.Log(count)
	if count[testcu.Passed] < 180 {
		t.Error("too few tests have passed")
	}
}
