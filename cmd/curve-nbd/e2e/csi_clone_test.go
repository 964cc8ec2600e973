package e2e

import (
	"flag"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

func contentOf(id string) *csi.VolumeContentSource {
	if id == "" {
		return nil
	} else if strings.Contains(id, "@") {
		return &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Snapshot{Snapshot: &csi.VolumeContentSource_SnapshotSource{SnapshotId: id}}}
	}
	return &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: id}}}
}

// provisioner makes the calls of Kubernetes, which must succeed.
type provisioner struct {
	*gateway
	csi.ControllerClient
}

func newProvisioner(g *gateway) provisioner {
	return provisioner{g, csi.NewControllerClient(g.startCSI())}
}

func (p provisioner) create(name, source string) string {
	p.t.Helper()
	req := claimOf(name, 1<<30)
	req.VolumeContentSource = contentOf(source)
	made, err := p.CreateVolume(p.t.Context(), req)
	must(p.t, err)
	return made.Volume.VolumeId
}

func (p provisioner) delete(id string) {
	p.t.Helper()
	_, err := p.DeleteVolume(p.t.Context(), &csi.DeleteVolumeRequest{VolumeId: id})
	must(p.t, err)
}

func (p provisioner) wantNothingLeft() {
	p.t.Helper()
	p.eventually("a volume is left", func() bool { return !strings.Contains(p.must("volume", "list")+p.must("volume", "recycled"), "csi/") })
}

func TestCSIChainOfRestoresAndClonesHasNoEnd(t *testing.T) {
	t.Parallel()
	alone := serve(t, nil, "--data-dir", t.TempDir(), "--nbd-listen", "unix:"+filepath.Join(socketDir(t), "nbd.sock"))
	for _, g := range []*gateway{alone, clusterUp(t, "--chunkservers", "1").serve()} {
		const generations = 2*backend.MaxSourceDepth + 2
		p := newProvisioner(g)
		id := p.create("first", "")
		for i := range uint64(generations) {
			g.brieflyOpen(id, func(m marked) { m.write(i<<20, byte(i+1)) })
			g.awaitNoExports()
			made, err := p.CreateSnapshot(t.Context(), &csi.CreateSnapshotRequest{Name: "s", SourceVolumeId: id})
			must(t, err)
			source := made.Snapshot.SnapshotId
			if i%3 == 0 {
				source = id
			}
			next := p.create(fmt.Sprint("pvc-", i), source)
			_, err = p.DeleteSnapshot(t.Context(), &csi.DeleteSnapshotRequest{SnapshotId: made.Snapshot.SnapshotId})
			must(t, err)
			p.delete(id)
			id = next
		}
		g.brieflyOpen(id, func(m marked) {
			for i := range uint64(generations) {
				m.want(i<<20, byte(i+1))
			}
		})
		g.awaitNoExports()
		p.delete(id)
		p.wantNothingLeft()
	}
}

func TestCSIFinishesWhatAKilledCallHasLeft(t *testing.T) {
	t.Parallel()
	p := newProvisioner(serve(t, nil, "--data-dir", t.TempDir()))
	source := p.create("source", "")
	clone := p.create("clone", source)
	interim := source + "@csiclone-" + strings.TrimPrefix(clone, "csi/clone-")
	steps := []string{"volume snapshot create " + interim, "volume clone " + interim + " " + clone + ".unfinished", "volume snapshot rm " + interim}
	for done := range steps {
		p.delete(clone)
		p.mustAll(steps[:done+1]...)
		p.create("clone", source)
		if left := p.must("volume", "snapshot", "list", source); strings.Contains(left, "clone-") {
			t.Errorf("after %q: %s", steps[done], left)
		}
	}
	p.must("volume", "rm", clone)
	for _, id := range []string{source, source, clone, clone} {
		p.delete(id)
	}
	p.wantNothingLeft()
}

func TestCSIRecyclesDataThatItHasNotMade(t *testing.T) {
	t.Parallel()
	p := newProvisioner(serve(t, nil, "--data-dir", t.TempDir()))
	claim := p.create("claim", "")
	p.mustAll("volume snapshot create "+claim+"@mine", "volume create prod 1G", "volume create csi/static 1G")
	for _, id := range []string{claim, "prod", "csi/static"} {
		p.delete(id)
		p.delete(id)
		p.must("volume", "recover", id)
	}
	p.create("restored", claim+"@mine")
}

var goldenClones = flag.Int("clones", backend.MaxSnapshots+10, "how many clones of one claim to make")

func TestCSIClonesOfAGoldenImageShareOneSnapshotAndLeaveNothing(t *testing.T) {
	t.Parallel()
	tier.SkipQuick(t)
	alone := serve(t, nil, "--data-dir", t.TempDir(), "--nbd-listen", "unix:"+filepath.Join(socketDir(t), "nbd.sock"))
	for _, g := range []*gateway{alone, clusterUp(t, "--chunkservers", "1").serve()} {
		p := newProvisioner(g)
		golden := p.create("golden", "")
		g.brieflyOpen(golden, func(m marked) { m.write(0, 1) })
		var clones []string
		var took []time.Duration
		for i := range *goldenClones {
			began := time.Now()
			clones = append(clones, p.create(fmt.Sprint("vm-", i), golden))
			took = append(took, time.Since(began))
		}
		median := func(nine []time.Duration) time.Duration { return slices.Sorted(slices.Values(nine))[4] }
		t.Logf("the median of nine clones: %v around the tenth, %v at the end", median(took[5:14]), median(took[len(took)-9:]))
		g.brieflyOpen(golden, func(m marked) { m.write(0, 2) })
		clones = append(clones, p.create("newer", golden))
		g.brieflyOpen(clones[len(clones)-2], func(m marked) { m.want(0, 1) })
		g.brieflyOpen(clones[len(clones)-1], func(m marked) { m.want(0, 2) })
		if used := g.must("volume", "du", clones[len(clones)-2], "-o", "json"); !strings.Contains(used, `_bytes": 0`) {
			t.Errorf("the last clone is a copy: %s", used)
		}
		for _, id := range append([]string{golden}, clones...) {
			p.delete(id)
		}
		p.wantNothingLeft()
	}
}
