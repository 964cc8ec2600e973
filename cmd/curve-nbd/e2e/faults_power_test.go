//go:build !quick

package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestPowerCutsOfRealDisksLoseNoAcknowledgedWrite, tier.Faults)

// All chunkservers lose power at once, under small writes and under large ones. Unlike a kill, that loses the page
// cache, and the direct writes that no flush of the disk has followed.
func TestPowerCutsOfRealDisksLoseNoAcknowledgedWrite(t *testing.T) {
	parallelInShortForm(t)
	dir := socketDir(t)
	var disks []*volatileDisk
	for _, name := range []string{"cs1", "cs2", "cs3"} {
		disks = append(disks, newVolatileDisk(t, filepath.Join(dir, name)))
	}
	f := startFleet(t, fleetOptions{copysets: 3, dir: dir, anonymous: true})
	g := f.serve()
	for cut := range scaled(2, 20) {
		f.o.requestBlocks = []int{1, 64}[cut%2]
		load := f.load(g)
		load.progress(rand.Int64N(200))
		for _, d := range disks {
			must(t, d.cache.Process.Signal(syscall.SIGSTOP))
		}
		for _, s := range f.byName() {
			s.daemon.signal(syscall.SIGKILL)
		}
		for i, s := range f.byName() {
			disks[i].loseCache() // a process cannot end while it waits for its disk
			s.daemon.wait()
			disks[i].detach()
			disks[i].attach()
		}
		f.start(f.byName()...)
		load.progress(10)
		load.end()
		f.awaitHealthy()
	}
	f.compareReplicas()
}

var _ = tier.Add(TestPowerCutOfOneMachineLosesNoFlushedWrite, tier.Faults)

// A flush of many chunks submits its fdatasyncs with Linux AIO, which the simulated disks do not have. The power fails right
// after such a flush, so that no later sync can make up for it. Every other time, the writes go to the layers of a snapshot.
// In half of the cuts, the client has flushed so often that its last flushes are only in the intent log.
func TestPowerCutOfOneMachineLosesNoFlushedWrite(t *testing.T) {
	parallelInShortForm(t)
	const chunks, block = 150, 4096 // One submission takes 128 chunks.
	dir := socketDir(t)
	disk := newVolatileDisk(t, dir+"/disk")
	boot := func() *gateway {
		return serve(t, nil, "--data-dir", disk.dir+"/data", "--nbd-listen", "unix:"+socketDir(t)+"/nbd.sock")
	}
	g := boot()
	g.must("volume", "create", "db", "--size", fmt.Sprint(chunks*backend.DefaultChunkSize))
	content := rand.NewChaCha8([32]byte{})
	random, flushed := rand.New(content), map[uint64][]byte{}
	for cut := range scaled(4, 8) {
		if cut%2 == 1 {
			g.must("volume", "snapshot", "create", fmt.Sprint("db@s", cut))
		}
		conn := g.open("db")
		for left := 2; left > 0; { // The first flush may have to create files, which it does one by one.
			for chunk := range uint64(chunks) {
				off, data := chunk*backend.DefaultChunkSize+random.Uint64N(8)*block, make([]byte, block)
				_, _ = content.Read(data)
				must(t, conn.Write(t.Context(), data, off, 0))
				flushed[off] = data
			}
			must(t, conn.Flush(t.Context()))
			identity, err := os.ReadFile(disk.dir + "/data/curve-nbd.json")
			must(t, err)
			if cut%4 < 2 || bytes.Contains(identity, []byte(`"format": 2`)) {
				left--
			}
		}
		must(t, disk.cache.Process.Signal(syscall.SIGSTOP))
		g.signal(syscall.SIGKILL)
		disk.loseCache()
		g.wait()
		disk.detach()
		disk.attach()

		g = boot()
		conn, got := g.open("db"), make([]byte, block)
		for off, want := range flushed {
			if err := conn.Read(t.Context(), got, off, 0); err != nil || !bytes.Equal(got, want) {
				t.Fatalf("after power cut %d, the flushed block at %d is lost: %v", cut+1, off, err)
			}
		}
		must(t, conn.Disconnect(t.Context()))
	}
}

// volatileDisk is ext4 on a disk that keeps all writes in a cache until it gets a flush. The cache is that of an nbdkit
// process, whose export nbdfuse turns into the file of a loop device.
type volatileDisk struct {
	t *testing.T
	// dir is where it is mounted, and parts has its image, socket and FUSE mount.
	dir, parts  string
	cache, fuse *exec.Cmd
}

func newVolatileDisk(t *testing.T, dir string) *volatileDisk {
	t.Helper()
	need.LoopDevices(t)
	need.Tools(t, "nbdkit", "nbdfuse", "mkfs.ext4", "mount")
	d := &volatileDisk{t: t, dir: dir, parts: socketDir(t)}
	must(t, errors.Join(os.Mkdir(dir, 0o700), os.Mkdir(d.parts+"/fuse", 0o700)))
	d.run("mkfs.ext4", "-q", "-m", "0", "-E", "lazy_itable_init=0", d.parts+"/image", "3G")
	d.attach()
	t.Cleanup(func() {
		d.loseCache()
		d.detach()
	})
	return d
}

func (d *volatileDisk) attach() {
	socket, ready := d.parts+"/socket", d.parts+"/ready"
	_ = os.Remove(socket)
	d.cache = d.start(ready, "nbdkit", "-f", "-P", ready, "-U", socket, "--filter=cache", "file", d.parts+"/image", "cache=writeback")
	d.fuse = d.start(ready, "nbdfuse", "-P", ready, "-C", "1", d.parts+"/fuse/disk", "--unix", socket)
	d.run("mount", "-o", "loop", d.parts+"/fuse/disk", d.dir)
}

func (d *volatileDisk) loseCache() {
	for _, p := range []*exec.Cmd{d.cache, d.fuse} {
		_ = p.Process.Kill()
		_ = p.Wait()
	}
}

func (d *volatileDisk) detach() {
	must(d.t, errors.Join(syscall.Unmount(d.dir, syscall.MNT_DETACH), syscall.Unmount(d.parts+"/fuse", syscall.MNT_DETACH)))
}

// start runs a server, and waits until it has created the file ready.
func (d *volatileDisk) start(ready, name string, args ...string) *exec.Cmd {
	cmd := exec.Command(name, args...)
	must(d.t, cmd.Start())
	for deadline := time.Now().Add(testTimeout); os.Remove(ready) != nil; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			d.t.Fatalf("%s does not start", name)
		}
	}
	return cmd
}

func (d *volatileDisk) run(name string, args ...string) {
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		d.t.Fatalf("%s %q: %v: %s", name, args, err, out)
	}
}
