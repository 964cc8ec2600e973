package curvebs_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/testkit/curvetest"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func (h *host) wantNames(dir string, want ...string) {
	h.rig.Helper()
	all, err := h.Volumes(h.rig.Context(), dir)
	h.rig.must(err)
	var names []string
	for _, v := range all {
		names = append(names, v.Name)
	}
	if !slices.Equal(names, want) {
		h.rig.Errorf("volumes in %q are %q, want %q", dir, names, want)
	}
}

func TestVolumesAreCreatedListedGrownAndRenamed(t *testing.T) {
	anywhere(t, func(r *rig) {
		h, ctx := r.host("a"), r.Context()
		v := h.create("deep/er/v")
		if want := (backend.Geometry{BlockSize: block, ChunkSize: chunk, SegmentSize: segment}); v.Geometry != want || v.Size != size || v.Owner != "" {
			r.Errorf("created %+v", v)
		}
		h.create("a b@c+é")
		h.wantNames("", r.name("a b@c+é"), r.name("deep/er/v"))
		h.wantNames(r.name("deep"), r.name("deep/er/v"))
		h.wantNames(r.name("none"))
		r.fails(errOf(h.Volume(ctx, r.name("deep"))), backend.ErrNotFound)

		grown, err := h.ResizeVolume(ctx, v.Name, size+segment)
		if err != nil || grown.Size != size+segment {
			r.Errorf("grown to %d, %v", grown.Size, err)
		}
		r.fails(errOf(h.ResizeVolume(ctx, v.Name, size)), backend.ErrInvalid, "shrink")
		r.fails(errOf(h.ResizeVolume(ctx, v.Name, size+segment+block)), backend.ErrInvalid, "whole GiB")

		// CurveBS would replace the other volume.
		r.fails(errOf(h.RenameVolume(ctx, v.Name, r.name("a b@c+é"))), backend.ErrExists)
		moved, err := h.RenameVolume(ctx, v.Name, r.name("new/w"))
		if err != nil || moved.ID != v.ID {
			r.Errorf("renamed to %+v, %v", moved, err)
		}
		h.wantNames("", r.name("a b@c+é"), r.name("new/w"))

		d := h.open("a b@c+é") // it is no snapshot
		d.put(0, 1)
		d.has(0, 1)
	})
}

func TestVolumesThatCurveBSCannotHaveAreRefusedWithTheCure(t *testing.T) {
	anywhere(t, func(r *rig) {
		h := r.host("a")
		create := func(spec backend.VolumeSpec) error { return errOf(h.CreateVolume(r.Context(), spec)) }
		h.create("v")
		r.fails(create(backend.VolumeSpec{Name: r.name("v"), Size: size}), backend.ErrExists)
		r.fails(create(backend.VolumeSpec{Name: r.name("v/below"), Size: size}), backend.ErrInvalid, "another name")
		r.fails(create(backend.VolumeSpec{Name: r.name("w"), Size: segment}), backend.ErrInvalid, "at least 10 GiB")
		r.fails(create(backend.VolumeSpec{Name: r.name("w"), Size: size + block}), backend.ErrInvalid, "whole GiB")
		r.fails(create(backend.VolumeSpec{Name: r.name("w"), Size: size, Geometry: backend.Geometry{ChunkSize: 1 << 20}}), backend.ErrNotSupported)
		r.fails(create(backend.VolumeSpec{Name: r.name("w"), Size: size, QoS: backend.QoS{IOPS: 5}}), backend.ErrNotSupported, "limits")
		for _, name := range []string{"", "a//b", "a/", "../a", "a\x00", "RecycleBin/a", strings.Repeat("a", 5000)} {
			r.fails(create(backend.VolumeSpec{Name: name, Size: size}), backend.ErrInvalid)
		}
		h.wantNames("", r.name("v"))
		r.fails(errOf(h.CreateSnapshots(r.Context(), []string{r.name("v@s")})), backend.ErrNotSupported)
		r.fails(errOf(h.CloneVolume(r.Context(), r.name("v"), r.name("c"))), backend.ErrNotSupported)
	})
}

func TestUserListsOwnDirectoryAndTheVolumesItHasSeen(t *testing.T) {
	anywhere(t, func(r *rig) {
		top := r.user + "-top"
		r.must(errOf(r.host("a").CreateVolume(r.Context(), backend.VolumeSpec{Name: top, Size: size})))
		h := r.host("b")
		h.wantNames("")
		r.must(errOf(h.Volume(r.Context(), top)))
		h.create("v")
		h.wantNames("", top, r.name("v"))

		all, err := r.host("c", asRoot).List(r.Context())
		has := func(name string) bool {
			return slices.ContainsFunc(all, func(v gateway.Listed) bool { return v.Name == name })
		}
		if err != nil || !has(top) || !has(r.name("v")) {
			r.Errorf("root lists %v, %v", all, err)
		}
	})
}

func TestWrongOwnerOrPasswordIsRefusedWithAllCauses(t *testing.T) {
	anywhere(t, func(r *rig) {
		r.host("a").create("v")
		bob := r.host("b", func(o *curvebs.Options, _ *gateway.Options) { o.User = "bob" })
		r.fails(errOf(bob.Open(r.Context(), r.name("v"))), backend.ErrDenied, `"bob"`, "owns", "password", "clock")
		_, err := curvebs.Connect(r.Context(), curvebs.Options{MDS: r.MDS, User: curvebs.Root, Password: "wrong", Dial: virtual.Dial})
		r.fails(err, backend.ErrDenied, "owns", "password", "clock")
	})
}

func TestOwnerRecoversByNameAndRootByID(t *testing.T) {
	anywhere(t, func(r *rig) {
		r.needs(curvepb.Recovery)
		h, root, ctx := r.host("a"), r.host("b", asRoot), r.Context()
		d := h.newDisk()
		d.put(0, 7)
		r.fails(errOf(root.RemoveVolume(ctx, r.name("v"), false)), backend.ErrBusy)
		d.Release()
		removed, err := h.RemoveVolume(ctx, r.name("v"), false)
		r.must(err)
		h.wantNames("")
		r.fails(errOf(h.Recycled(ctx)), backend.ErrDenied, "only root")
		r.fails(errOf(h.RecoverVolume(ctx, r.name("other"), "")), backend.ErrNotFound)
		r.must(errOf(h.RecoverVolume(ctx, r.name("v"), r.name("w"))))
		d = h.open("w")
		d.has(0, 7)
		d.Release()

		r.fails(errOf(h.RemoveVolume(ctx, r.name("w"), true)), backend.ErrDenied, "Nothing was removed")
		r.must(errOf(h.RemoveVolume(ctx, r.name("w"), false)))
		inBin := func() bool {
			bin, err := root.Recycled(ctx)
			r.must(err)
			return slices.ContainsFunc(bin, func(v backend.VolumeInfo) bool {
				return v.ID == removed.ID && v.Name == r.name("w") && v.RecycledAt.Sub(removed.RecycledAt).Abs().Minutes() < 1
			})
		}
		if !inBin() {
			r.Error("root does not see it in the bin")
		}
		r.must(errOf(root.RecoverVolume(ctx, r.name("w"), r.name("x"))))
		h.wantNames("", r.name("x"))
		r.must(errOf(root.RemoveVolume(ctx, r.name("x"), true)))
		r.fails(errOf(root.RecoverVolume(ctx, r.name("x"), "")), backend.ErrNotFound)
	})
}

func TestRootRecoversOnEveryRelease(t *testing.T) {
	anywhere(t, func(r *rig) {
		h, root, ctx := r.host("a"), r.host("b", asRoot), r.Context()
		d := h.newDisk()
		d.put(0, 7)
		d.Release()
		r.must(errOf(h.RemoveVolume(ctx, r.name("v"), false)))
		if h.Traits().NoRecovery {
			r.fails(errOf(h.RecoverVolume(ctx, r.name("v"), "")), backend.ErrNotSupported, "--curve-user root")
		}
		h.create("v")
		r.fails(errOf(root.RecoverVolume(ctx, r.name("v"), "")), backend.ErrExists, "give a new name")
		r.must(errOf(root.RecoverVolume(ctx, r.name("v"), r.name("w"))))
		r.must(errOf(h.RemoveVolume(ctx, r.name("w"), false)))
		if r.fake != nil && h.Traits().NoRecovery {
			r.fake.LoseAnswers(curvepb.RenameFile.Name, 1)
		}
		r.must(errOf(root.RecoverVolume(ctx, r.name("w"), "")))
		h.wantNames("", r.name("v"), r.name("w"))
		d = h.open("w")
		d.has(0, 7)
		d.Release()

		r.BeginClone(r.path("v"), r.path("clone"))
		r.FinishLazyClone(r.path("clone"))
		r.Remove(r.path("clone"))
		r.fails(errOf(root.RecoverVolume(ctx, r.name("clone"), "")), backend.ErrNotSupported, "lazy clone")
		r.must(errOf(root.RemoveVolume(ctx, r.name("w"), true)))
		r.fails(errOf(root.RecoverVolume(ctx, r.name("w"), "")), backend.ErrNotFound)
	})
}

func TestVolumeThatIsPurgedDuringItsRecoveryGetsNoName(t *testing.T) {
	simulated(t, curvetest.Options{Release: "1.2.6"}, func(r *rig) {
		h, root, ctx := r.host("a"), r.host("b", asRoot), r.Context()
		d := h.newDisk()
		d.put(0, 7)
		d.Release()
		removed, err := h.RemoveVolume(ctx, r.name("v"), false)
		r.must(err)
		purger := r.host("c", asRoot).cluster.Meta()
		r.fake.SlowDown(curvepb.RenameFile.Name, 200*time.Millisecond)
		time.AfterFunc(100*time.Millisecond, func() { _, _ = purger.PurgeVolume(ctx, removed.ID) })
		r.fails(errOf(root.RecoverVolume(ctx, r.name("v"), "")), backend.ErrNotFound, "being purged")
		h.wantNames("")
	})
}

func TestGatewaysThatShareAnMDSGroupKnowEachOthersReaders(t *testing.T) {
	anywhere(t, func(r *rig) {
		ctx := r.Context()
		group, err := mds.New(store.NewMemory(), mds.Options{Log: quietLog})
		r.must(err)
		r.Cleanup(func() { _ = group.Close() })
		sharing := func(prefix string) option {
			return func(_ *curvebs.Options, o *gateway.Options) {
				o.CurveBS = &gateway.CurveBS{Attachments: attach.Foreign{Home: group, Prefix: prefix}}
			}
		}
		a, b := r.host("a", sharing("one/")), r.host("b", sharing("one/"))
		v := a.create("v")
		reader := a.follow("v")
		all, everywhere, err := b.Attachments(ctx, 0)
		r.must(err)
		if !everywhere || len(all) != 1 || all[0].Name != v.Name || all[0].Gateway != "a" {
			r.Errorf("the other gateway sees %+v, everywhere: %v", all, everywhere)
		}
		r.fails(errOf(b.RemoveVolume(ctx, v.Name, false)), backend.ErrBusy, `at "a"`)
		r.fails(errOf(b.RenameVolume(ctx, v.Name, r.name("w"))), backend.ErrBusy, `at "a"`)
		for _, other := range []attach.Registry{group, attach.Foreign{Home: group, Prefix: "two/"}} {
			if all, err := other.ListAttachments(ctx, v.ID); err != nil || len(all) > 0 {
				r.Errorf("the same id in another store has %+v, %v", all, err)
			}
		}
		reader.Release()
		r.must(errOf(b.RemoveVolume(ctx, v.Name, false)))
	})
}

func TestLimitsOfTheClusterCountOnlyOnRequest(t *testing.T) {
	anywhere(t, func(r *rig) {
		r.needs(curvepb.VolumeLimits)
		plain, limited := r.host("a"), r.host("b", func(o *curvebs.Options, _ *gateway.Options) { o.Limits = true })
		if v := plain.create("v"); v.QoS != (backend.QoS{}) {
			r.Errorf("without the option: %+v", v.QoS)
		}
		if v, err := limited.Volume(r.Context(), r.name("v")); err != nil || v.QoS != (backend.QoS{IOPS: 2000, BPS: 120 << 20}) {
			r.Errorf("the cluster's defaults: %+v, %v", v.QoS, err)
		}
		for _, qos := range []backend.QoS{{IOPS: 100, IOPSBurst: 500, BPS: 1 << 20}, {IOPS: 50}, {}} {
			if v, err := limited.SetQoS(r.Context(), r.name("v"), qos); err != nil || v.QoS != qos {
				r.Errorf("set to %+v: %+v, %v", qos, v.QoS, err)
			}
		}
	})
}

func writeFile(t *testing.T, text string, mode os.FileMode) string {
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte(text), mode); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(path, mode); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestClientConf(t *testing.T) {
	for text, want := range map[string]string{
		"mds.listen.addr=10.0.0.1:6666,10.0.0.2:6666\nmds.rpcTimeoutMS=500\n": "10.0.0.1:6666 10.0.0.2:6666",
		"\uFEFFmds.listen.addr = a:1, b:2 # the MDS\r\n":                      "a:1 b:2",
		"# mds.listen.addr=a:1\nmds.listen.addr=b:2\nmds.listen.addr=\"c:3\"": "c:3",
		"mds.rpcTimeoutMS=500\n":                      "names no MDS",
		"mds.listen.addr=10.0.0.1\n":                  "HOST:PORT",
		"mds.listen.addr=${cluster_mds_addr}\n":       "HOST:PORT",
		"\xff\xfem\x00d\x00s\x00":                     "names no MDS",
		strings.Repeat("# a long comment\n", 100_000): "is it the right file",
	} {
		mds, err := curvebs.ReadConf(writeFile(t, text, 0o644))
		if err == nil && strings.Join(mds, " ") != want || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%.60q: got %q, %v, want %q", text, mds, err, want)
		}
	}
}

func TestPasswordFile(t *testing.T) {
	if got, err := curvebs.ReadPassword(writeFile(t, "\uFEFF pass word\r\n", 0o600)); err != nil || got != " pass word" {
		t.Errorf("got %q, %v", got, err)
	}
	for want, path := range map[string]string{"chmod 600": writeFile(t, "secret\n", 0o640), "one line": writeFile(t, "root\nsecret\n", 0o600)} {
		if _, err := curvebs.ReadPassword(path); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func FuzzClientConf(f *testing.F) {
	f.Add("mds.listen.addr=10.0.0.1:6666,10.0.0.2:6666 # two\n")
	f.Fuzz(func(t *testing.T, text string) {
		mds, err := curvebs.ReadConf(writeFile(t, text, 0o644))
		if (err == nil) == (len(mds) == 0) || slices.ContainsFunc(mds, func(a string) bool { return !strings.Contains(text, a) }) {
			t.Errorf("got %q, %v", mds, err)
		}
	})
}
