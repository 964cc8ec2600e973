package embedded_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/need"
)

const mib = 1 << 20

// onFileSystems runs a test on each supported file system.
func onFileSystems(t *testing.T, test func(t *testing.T, kind, dir string)) {
	for _, kind := range []string{"ext4", "xfs", "btrfs"} {
		t.Run(kind, func(t *testing.T) {
			dir, _ := need.MountLoopDevice(t, kind, 512*mib, 512)
			test(t, kind, dir)
		})
	}
}

func TestSuiteOnFileSystems(t *testing.T) {
	onFileSystems(t, func(t *testing.T, _, root string) {
		open := func(t *testing.T) *embedded.Backend {
			dir, err := os.MkdirTemp(root, "")
			must(t, err)
			t.Cleanup(func() { must(t, os.RemoveAll(dir)) })
			return openDir(t, dir, embedded.Options{})
		}
		t.Run("Chunks", func(t *testing.T) {
			testkit.TestChunks(t, func(t *testing.T) backend.Chunks { return open(t).Chunks() })
		})
		t.Run("Meta", func(t *testing.T) { testkit.TestMeta(t, func(t *testing.T) backend.Meta { return open(t).Meta() }) })
	})
}

var must = testkit.Must

// diskVolume is an open volume of one segment with the default geometry, in a directory below root.
type diskVolume struct {
	t      *testing.T
	root   string
	b      *embedded.Backend
	lease  backend.Lease
	chunks []backend.ChunkRef
}

func newDiskVolume(t *testing.T, root string) *diskVolume {
	v := &diskVolume{t: t, root: root}
	v.start()
	_, err := v.b.Meta().CreateVolume(t.Context(), backend.VolumeSpec{Name: "v", Size: 1 << 30})
	must(t, err)
	v.lease = openVolume(t, v.b, "v")
	v.chunks = allocate(t, v.b, v.lease, 0).Chunks
	return v
}

func (v *diskVolume) start() {
	v.b = openDir(v.t, filepath.Join(v.root, "data"), embedded.Options{RecycleKeep: embedded.PurgeAtOnce})
}

func (v *diskVolume) do(kind backend.OpKind, off int64, data []byte) error {
	const size = backend.DefaultChunkSize
	return do(v.b, backend.Op{Kind: kind, Volume: v.lease.Volume.ID, Epoch: v.lease.Epoch, Chunk: v.chunks[off/size], Off: off % size, Len: int64(len(data)), Data: data})
}

// free returns the free space once all writes have reached the file system.
func (v *diskVolume) free() int64 {
	must(v.t, disk.OS().SyncAll(v.root))
	space, err := disk.SpaceOf(v.root)
	must(v.t, err)
	return space.Free
}

func noise(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b) // never fails
	return b
}

// overwrite writes pieces of 64 KiB all over the first bytes of the volume, and returns the first error.
func (v *diskVolume) overwrite(size int64, pieces int) error {
	rng, data := rand.New(rand.NewPCG(1, 1)), noise(64<<10)
	for i := range pieces {
		if err := v.do(backend.OpWrite, rng.Int64N(size>>16)<<16, data); err != nil {
			return err
		}
		if i%100 == 99 {
			must(v.t, v.do(backend.OpFlush, 0, nil))
		}
	}
	return nil
}

func TestSpaceTakenIsWhatWasWritten(t *testing.T) {
	onFileSystems(t, func(t *testing.T, _, root string) {
		v := newDiskVolume(t, root)
		step := func(what string, written int64, work func()) {
			before := v.free()
			work()
			must(t, v.do(backend.OpFlush, 0, nil))
			taken := before - v.free()
			t.Logf("%s: %d KiB new, %d KiB taken", what, written>>10, taken>>10)
			if taken > written+written/10+2*mib {
				t.Errorf("%s: %d KiB of new data take %d KiB", what, written>>10, taken>>10)
			}
		}
		data := noise(mib)
		step("sequential", 64*mib, func() {
			for off := int64(0); off < 64*mib; off += mib {
				must(t, v.do(backend.OpWrite, off, data))
			}
		})
		step("overwrites", 0, func() { must(t, v.overwrite(64*mib, 600)) })
		step("scattered", 1024*4096, func() {
			for i := range int64(1024) {
				must(t, v.do(backend.OpWrite, 64*mib+i*256<<10, data[:4096]))
			}
		})
	})
}

// TestFullDiskOnFileSystems fills the disk in three ways. Each time the gateway must start and remove the volume.
func TestFullDiskOnFileSystems(t *testing.T) {
	const written = 160 * mib
	data := noise(mib)
	fill := func(v *diskVolume) {
		var err error
		for off := int64(written); err == nil; off += mib {
			err = v.do(backend.OpWrite, off, data)
		}
		if !errors.Is(err, backend.ErrNoSpace) {
			v.t.Fatalf("writes ended with %v", err)
		}
		must(v.t, v.do(backend.OpFlush, 0, nil))
	}
	for name, exhaust := range map[string]func(v *diskVolume, kind string){
		"by the volume": func(v *diskVolume, _ string) {
			fill(v)
			must(v.t, v.overwrite(written, 600))
		},
		"by overwrites of shared blocks": func(v *diskVolume, kind string) {
			copied := filepath.Join(v.root, "copy")
			if args := map[string][]string{ // ext4 shares no blocks
				"xfs":   {"cp", "-a", "--reflink=always", filepath.Join(v.root, "data"), copied},
				"btrfs": {"btrfs", "subvolume", "snapshot", v.root, copied},
			}[kind]; args != nil {
				if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
					v.t.Fatalf("%q: %v: %s", args, err, out)
				}
			}
			fill(v)
			if err := v.overwrite(written, 2000); errors.Is(err, backend.ErrNoSpace) != (kind != "ext4") {
				v.t.Errorf("overwrites ended with %v", err)
			}
		},
		"by another program": func(v *diskVolume, _ string) {
			closeBackend(v.t, v.b)
			for i, size := range []int{mib, 4096, 4096} {
				f, err := os.Create(filepath.Join(v.root, fmt.Sprint("other", i)))
				for err == nil {
					_, err = f.Write(data[:size])
				}
				f.Close()
				v.free()
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			onFileSystems(t, func(t *testing.T, kind, root string) {
				v := newDiskVolume(t, root)
				for off := int64(0); off < written+mib; off += mib {
					must(t, v.do(backend.OpWrite, off, data))
				}
				must(t, v.do(backend.OpFlush, 0, nil))
				exhaust(v, kind)
				closeBackend(t, v.b)
				t.Logf("%d KiB are free", v.free()>>10)

				v.start()
				v.lease = openVolume(t, v.b, "v")
				got := make([]byte, mib)
				if err := v.do(backend.OpRead, written, got); err != nil || !bytes.Equal(got, data) {
					t.Errorf("flushed data has changed: %v", err)
				}
				closeVolume(t, v.b, v.lease)
				_, err := v.b.Meta().RemoveVolume(t.Context(), "v")
				must(t, err)
				for begun := time.Now(); v.free() < 64*mib; time.Sleep(50 * time.Millisecond) {
					if time.Since(begun) > time.Minute {
						t.Fatalf("only %d KiB are free after the volume was removed", v.free()>>10)
					}
				}
			})
		})
	}
}
