package repository

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestBackupsStayExactThroughCrashesAndPrunes, tier.Faults)

func TestBackupsStayExactThroughCrashesAndPrunes(t *testing.T) {
	seeds := byte(4)
	if tier.LongFaults() {
		seeds = 255
	}
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { randomHistory(newRig(t, seed)) })
	}
}

func randomHistory(r *rig) {
	rng := rand.New(r.random)
	spots := []int64{0, block, frameSize, regionSize - block, regionSize, 7 * regionSize, 200*regionSize + block, 1 << 37}
	fuses := func() []int { return []int{rng.IntN(10), rng.IntN(20), rng.IntN(30)} }
	var refs []Ref
	want := map[Ref]map[int64]string{}
	for range 12 {
		for range rng.IntN(6) {
			if at := spots[rng.IntN(len(spots))]; rng.IntN(3) == 0 {
				delete(r.blocks, at)
			} else {
				r.write(at, block)
			}
		}
		if rng.IntN(3) == 0 {
			clear(r.snapshots)
		}
		ref := r.backUp(fuses()...)
		refs, want[ref] = append(refs, ref), maps.Clone(r.blocks)
		r.expect(ref, r.blocks, fuses()...)
		r.expectImage(ref, spots)
		if i := rng.IntN(2 * len(refs)); i < len(refs) {
			r.removeAndPrune(refs[i])
			refs = slices.Delete(refs, i, i+1)
		}
	}
	if found := r.verify(refs...); len(found) > 0 {
		r.t.Error(found)
	}
	for _, ref := range refs {
		r.expect(ref, want[ref])
		r.removeAndPrune(ref)
	}
	if len(r.objects) != 1 {
		r.t.Errorf("left: %v", slices.Collect(maps.Keys(r.objects)))
	}
}

// expectImage reads around some spots, from no border on, and lists all extents.
func (r *rig) expectImage(ref Ref, spots []int64) {
	ctx := r.t.Context()
	got := r.repo.Image(must(r.repo.Manifest(ctx, ref)))
	for _, at := range spots {
		from := max(0, at-block)
		data, want := bytes.Repeat([]byte{1}, 3*block), make([]byte, 3*block)
		must(0, errors.Join(got.Read(ctx, data[7:], from+7), (&image{rig: r, blocks: r.blocks}).Read(ctx, want, from)))
		if !bytes.Equal(data[7:], want[7:]) || r.blocks[at] != "" && got.Empty(at, at+1) {
			r.t.Fatalf("the image has other data around %d", at)
		}
	}
	listed, frames := map[int64]bool{}, map[int64]bool{}
	for off := int64(0); off < r.size; {
		for _, e := range must(got.Extents(ctx, off, r.size-off, 2)) {
			for at := off; at < off+e.Length && !e.Hole; at += frameSize {
				listed[at/frameSize] = true
			}
			off += e.Length
		}
	}
	for at := range r.blocks {
		frames[at/frameSize] = true
	}
	if !maps.Equal(listed, frames) {
		r.t.Fatalf("the image lists the frames %v, want %v", listed, frames)
	}
}

func TestOnlyChangesAreReadAndSent(t *testing.T) {
	r := newRig(t, 1)
	r.repo.checkpointBytes = regionSize
	r.write(0, 12*frameSize)
	first := r.backUp()
	check := func(what string, frames int64, puts int) {
		r.read.Store(0)
		r.puts = 0
		r.backUp()
		if r.read.Load() != frames*frameSize || r.puts != puts {
			t.Errorf("%s: read %d frames, put %d objects", what, r.read.Load()/frameSize, r.puts)
		}
	}
	check("unchanged", 0, 1)
	clear(r.snapshots)
	check("without the last snapshot", 12, 1)
	r.write(0, 10*frameSize)
	r.backUp()
	last := r.backUp()
	for name := range must(r.repo.Manifest(t.Context(), last)).Packs {
		if strings.HasPrefix(name, first.ID) {
			t.Error("a pack that is nearly unused is still needed")
		}
	}
	r.expect(last, r.blocks)
}

func TestAnyChangedByteIsFoundAndNeverRestored(t *testing.T) {
	for seed := range byte(2) {
		r := newRig(t, seed)
		r.blocks[0] = strings.Repeat("data", block/4)
		ref := r.backUp()
		for name, data := range maps.Clone(r.objects) {
			for i := range data {
				data[i] ^= 1 << (i % 8)
				if _, err := Open(t.Context(), r, r.repo.key, false); err == nil && len(r.verify(ref)) == 0 {
					t.Fatalf("byte %d of %s is not checked", i, name)
				}
				if got, _, err := r.restore(ref, false); !errors.Is(err, backend.ErrChecksum) && !maps.Equal(got, r.blocks) {
					t.Fatalf("byte %d of %s: other data was restored, %v", i, name, err)
				}
				data[i] ^= 1 << (i % 8)
			}
		}
	}
}

func TestDamageIsNamedSkippedAndMended(t *testing.T) {
	for lost, spoil := range map[Range]func(r *rig, object string){
		{0, frameSize}:  func(r *rig, object string) { r.objects[object][100]++ },
		{0, regionSize}: func(r *rig, object string) { delete(r.objects, object) },
	} {
		r := newRig(t, 0)
		r.write(frameSize-block, 2*block)
		r.write(regionSize, block)
		ref := r.backUp()
		spoil(r, packObject(ref.Series, must(r.repo.Manifest(t.Context(), ref)).Regions[0].Index.Pack))
		if found := r.verify(ref); len(found) != 1 || !slices.Equal(found[0].Damage.Ranges, []Range{lost}) {
			t.Errorf("found %v, want %v", found, lost)
		}
		rest := maps.Clone(r.blocks)
		maps.DeleteFunc(rest, func(at int64, _ string) bool { return at < lost.Length })
		if got, skipped, err := r.restore(ref, true); err != nil || !maps.Equal(got, rest) || skipped.Bytes != lost.Length {
			t.Errorf("skipped %v, %v", skipped, err)
		}
		r.expect(r.backUp(), r.blocks)
	}
}

func TestDamageIsFoundOnceInACycleAndMended(t *testing.T) {
	r := newRig(t, 0)
	r.write(0, block)
	m := must(r.repo.Manifest(t.Context(), r.backUp()))
	r.objects[packObject(m.Series, m.Regions[0].Index.Pack)][100]++
	found, began := 0, time.Unix(1e9, 0)
	for day := began; day.Sub(began) < rereadCycle; day = day.Add(24 * time.Hour) {
		if errors.Is(r.repo.Reread(t.Context(), m, day, day.Add(24*time.Hour)), backend.ErrChecksum) {
			found++
		}
	}
	if found != 1 {
		t.Errorf("the damage was found on %d days", found)
	}
	r.expect(r.backUp(), r.blocks)
}

func TestDamageOnTheWayIsNoDamageOfTheBackup(t *testing.T) {
	r := newRig(t, 0)
	r.write(0, block)
	ref := r.backUp()
	r.garbled = map[string]bool{}
	r.expect(ref, r.blocks)
	if found := r.verify(ref); len(found) > 0 {
		t.Error(found)
	}
}

func TestVerifySaysIfItCannotNoteDamage(t *testing.T) {
	r := newRig(t, 0)
	r.write(0, block)
	ref := r.backUp()
	r.objects[packObject(ref.Series, must(r.repo.Manifest(t.Context(), ref)).Regions[0].Index.Pack)][100]++
	r.fuse = 0
	if found := r.verify(ref); len(found) != 1 || found[0].Unmarked == nil {
		t.Errorf("found %v", found)
	}
}

func TestPackThatIsLostDuringTheBackupIsSentAgain(t *testing.T) {
	r := newRig(t, 0)
	r.backUp()
	r.write(regionSize-block, 2*block)
	r.onSave = sync.OnceFunc(func() { maps.DeleteFunc(r.objects, func(_ string, data []byte) bool { return len(data) > block }) })
	r.expect(r.backUp(), r.blocks)
}

func TestKeyHidesDataAndNames(t *testing.T) {
	r := newRig(t, 1)
	r.write(0, block)
	r.backUp()
	for name, data := range r.objects {
		if all := name + string(data); strings.Contains(all, r.blocks[0][100:132]) || strings.Contains(all, "db/pg") {
			t.Errorf("%s is readable", name)
		}
	}
	for range 2 {
		for _, key := range [][]byte{nil, make([]byte, KeySize)} {
			if _, err := Open(t.Context(), r, key, true); !errors.Is(err, backend.ErrDenied) {
				t.Errorf("key %x: %v", key, err)
			}
		}
		must(Open(t.Context(), r, r.repo.key, false))
		delete(r.objects, configName)
	}
}

func TestNamesNeverLeadToAnotherBackup(t *testing.T) {
	r, ctx := newRig(t, 0), t.Context()
	first, second := r.backUp(), r.backUp()
	check := func(cluster, name string, want Ref, wantErr error) {
		if got, err := r.repo.Find(ctx, cluster, name); got != want || !errors.Is(err, wantErr) {
			t.Errorf("%s in %s: %v, %v", name, cluster, got, err)
		}
	}
	check("here", "db/pg/s1", first, nil)
	check("here", "db/pg/"+first.ID, first, nil)
	check("here", "db/latest", Ref{}, backend.ErrNotFound)
	check("here", "latest", Ref{}, backend.ErrNotFound)
	r.objects[second.object()] = r.objects[first.object()]
	check("new", "db/pg/latest", second, nil)
	if _, err := r.repo.Garbage(ctx, first.Series); !errors.Is(err, backend.ErrChecksum) {
		t.Errorf("prune beside a damaged manifest: %v", err)
	}
	r.objects[r.repo.newRef(SeriesOf("there", backend.VolumeInfo{}), Snapshot{Volume: "db/pg", Time: time.Now()}, false).object()] = nil
	check("here", "db/pg/latest", Ref{}, backend.ErrInvalid)
}

func FuzzManifestAndIndex(f *testing.F) {
	name := newPackName("20260101-000000.000-a")
	x, g := index{3: {packRange: packRange{name, 0, 50}}}.encode()
	g.Index = packRange{name, 50, 40}
	m := Manifest{Series: SeriesOf("c", backend.VolumeInfo{ID: 1}), Snapshot: Snapshot{Size: 1 << 20}, Regions: map[int64]region{0: g}, Packs: map[string]pack{name: {Size: 90}}}
	f.Add(must(json.Marshal(m)), x)
	f.Fuzz(func(t *testing.T, manifest, x []byte) {
		if m := decodeManifest(manifest); m != nil {
			for _, s := range decodeIndex(x, m, 0).spans() {
				if s.Offset < 0 || s.Offset+s.Length > packSize || strings.Contains(s.Pack, "/") {
					t.Errorf("would read %+v", s)
				}
			}
		}
	})
}

func FuzzSealed(f *testing.F) {
	f.Add(compress(nil, zeros[:]))
	f.Add(bytes.Repeat(compress(nil, zeros[:]), 2))
	f.Fuzz(func(t *testing.T, data []byte) {
		if plain, _ := (sealer{}).open(data, frameSize); len(plain) > frameSize {
			t.Errorf("%d bytes", len(plain))
		}
	})
}

func TestLargestVolumeIsNotWalkedRegionByRegion(t *testing.T) {
	r := newRig(t, 0)
	r.size = backend.MaxVolumeSize
	r.write(r.size-block, block)
	r.expect(r.backUp(), r.blocks)
}

func TestVolumeThatReusesAnIDHasItsOwnSeries(t *testing.T) {
	lost, next := backend.VolumeInfo{ID: 2, CreatedAt: time.Unix(1, 0)}, backend.VolumeInfo{ID: 2, CreatedAt: time.Unix(2, 0)}
	if SeriesOf("c", lost) == SeriesOf("c", next) {
		t.Error("its schedule would remove the backups of the other one")
	}
}
