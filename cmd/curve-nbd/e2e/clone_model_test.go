//go:build !quick

package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/nbd/client"
)

// TestClonesAgreeWithAModel does random things to a family of clones, and the same to byte slices.
func TestClonesAgreeWithAModel(t *testing.T) {
	t.Parallel()
	t.Run("plain", func(t *testing.T) { cloneOnBothBackends(t, false) })
	t.Run("encrypted", func(t *testing.T) { cloneOnBothBackends(t, true) })
}

func cloneOnBothBackends(t *testing.T, encrypted bool) {
	t.Run("one machine", func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "data")
		runFamilies(t, nil, encrypted, filepath.Join(dir, "chunks"), func(int) *gateway {
			return serve(t, nil, "--data-dir", dir, "--nbd-listen", "unix:"+filepath.Join(socketDir(t), "nbd.sock"))
		})
	})
	t.Run("cluster", func(t *testing.T) {
		c := clusterUp(t, "--copysets", "5") // more than a segment has chunks
		runFamilies(t, c, encrypted, c.Path("cs*", "chunks"), func(i int) *gateway { return c.serve("--owner", fmt.Sprint("gateway", i)) })
	})
}

// family is volumes and snapshots that stem from one volume.
type family struct {
	t        *testing.T
	rng      *rand.Rand
	cluster  *cluster // nil for one machine
	serve    func(i int) *gateway
	gateways []*gateway
	// content has what each volume and snapshot must show, by name.
	content map[string][]byte
	names   int
}

func runFamilies(t *testing.T, c *cluster, encrypted bool, chunks string, serve func(int) *gateway) {
	f := &family{t: t, cluster: c, serve: serve, gateways: []*gateway{serve(0)}}
	if c != nil {
		f.gateways = append(f.gateways, serve(1))
	}
	key := f.gateways[0].must
	if c != nil {
		key = c.must
	}
	key("key", "export", filepath.Join(t.TempDir(), "key"))
	for seed := range inForm[uint64](1, 4) {
		t.Log("seed", seed)
		f.rng = rand.New(rand.NewPCG(seed, 1))
		key("key", "require", fmt.Sprint("--off=", !encrypted || seed < 2)) // some encrypted clones have a plain source
		f.live(seed%2 == 1, func() { key("key", "require", fmt.Sprint("--off=", !encrypted)) })
	}
	f.gateways[0].eventually("sources outlive their clones", func() bool {
		files, _ := filepath.Glob(filepath.Join(chunks, "??", "*"))
		return len(files) == 0 && len(mustJSON[[]volumeJSON](f.gateways[0], "volume", "recycled")) == 0
	})
}

func (f *family) live(striped bool, created func()) {
	create := []string{"create", "first", "--size", "900001", "--chunk-size", "64K", "--segment-size", "128K"}
	if striped {
		create = append(create, "--stripe-unit", "8K", "--stripe-count", "2")
	}
	f.run(create...)
	created()
	f.content = map[string][]byte{"first": make([]byte, 900_001)}
	f.use("first", nil)
	steps := []func(){f.clone, f.clone, f.snapshot, f.snapshot, f.change, f.change, f.resize, f.diff, f.rollBack, f.flatten, f.crash, f.remove}
	for range scaled(2, 4) {
		for _, step := range steps {
			step()
			f.check(f.pick(anyName))
		}
		f.rng.Shuffle(len(steps), reflect.Swapper(steps))
	}
	for name := range f.content {
		f.check(name)
	}
	for len(f.content) > 0 {
		f.removeName(f.pick(isVolume))
	}
}

func anyName(string) bool         { return true }
func isSnapshot(name string) bool { return strings.Contains(name, "@") }
func isVolume(name string) bool   { return !isSnapshot(name) }

func volumeOf(name string) string { return strings.Split(name, "@")[0] }

// pick prefers the young, so that there are clones of clones.
func (f *family) pick(fits func(string) bool) string {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(f.content)), func(name string) bool { return !fits(name) })
	if len(names) == 0 {
		f.snapshot()
		return f.pick(fits)
	}
	return names[max(f.rng.IntN(len(names)), f.rng.IntN(len(names)))]
}

func (f *family) newName() string {
	f.names++
	return fmt.Sprintf("n%04d", f.names)
}

func (f *family) gateway() *gateway { return f.gateways[f.rng.IntN(len(f.gateways))] }

// try runs a command of `volume`, and again while a gateway is still closing what it needs.
func (f *family) try(args ...string) (o outcome) {
	f.t.Log(args)
	g := f.gateway()
	g.eventually("it stays busy", func() bool {
		o = g.cli(append([]string{"volume"}, args...)...)
		return o.code != exitBusy
	})
	return o
}

func (f *family) run(args ...string) string {
	o := f.try(args...)
	if o.code != 0 {
		f.t.Fatalf("exit code %d: %s", o.code, o.stderr)
	}
	return o.stdout
}

// settle waits until the gateways have closed everything.
func (f *family) settle() {
	for _, g := range f.gateways {
		gw, err := control.Dial(f.t.Context(), g.control)
		must(f.t, err)
		g.eventually("a volume stays open", func() bool {
			status, err := gw.GetStatus(f.t.Context(), &controlpb.GetStatusRequest{})
			all, listErr := gw.Volumes(f.t.Context(), "")
			return err == nil && listErr == nil && len(status.Exports) == 0 && !slices.ContainsFunc(all, func(v backend.VolumeInfo) bool { return v.Owner != "" })
		})
		must(f.t, gw.Close())
	}
}

func (f *family) clone() {
	source, name := f.pick(anyName), f.newName()
	if o := f.try("clone", source, name); o.code == 0 {
		f.content[name] = slices.Clone(f.content[source])
	} else if !strings.Contains(o.stderr, "deep at most") {
		f.t.Fatal(o.stderr)
	}
}

func (f *family) snapshot() {
	volume := f.pick(isVolume)
	name := volume + "@" + f.newName()
	f.run("snapshot", "create", name)
	f.content[name] = slices.Clone(f.content[volume])
	f.use(volume, nil)
}

func (f *family) resize() {
	name := f.pick(isVolume)
	f.content[name] = append(f.content[name], make([]byte, f.rng.IntN(200_000))...)
	f.run("resize", name, itoa(len(f.content[name])))
}

func (f *family) rollBack() {
	name := f.pick(isSnapshot)
	f.run("snapshot", "rollback", name, "--discard")
	content := f.content[volumeOf(name)]
	clear(content[copy(content, f.content[name]):])
	f.check(volumeOf(name))
}

// diff: a snapshot and the ranges that have changed make the later one.
func (f *family) diff() {
	old := f.pick(isSnapshot)
	later := f.pick(func(name string) bool { return volumeOf(name) == volumeOf(old) && (isVolume(name) || name > old) })
	var diff api.Diff
	must(f.t, json.Unmarshal([]byte(f.run("snapshot", "diff", old, later, "-o", "json")), &diff))
	got := make([]byte, len(f.content[later]))
	copy(got, f.content[old])
	for _, r := range diff.Ranges {
		copy(got[r.Offset:][:r.Length], f.content[later][r.Offset:])
	}
	f.same("the diff", got, f.content[later])
}

func (f *family) remove() {
	// The youngest volume stays, so that the family does not die out.
	last := volumeOf(slices.Max(slices.Collect(maps.Keys(f.content))))
	f.removeName(f.pick(func(name string) bool { return name != last }))
}

func (f *family) removeName(name string) {
	if isSnapshot(name) {
		f.run("snapshot", "rm", name)
	} else {
		f.run("rm", name, "--purge")
	}
	maps.DeleteFunc(f.content, func(other string, _ []byte) bool { return other == name || volumeOf(other) == name })
}

func (f *family) change() { f.use(f.pick(isVolume), nil) }

func (f *family) startFlatten(name string) (id string) {
	var started api.Task
	must(f.t, json.Unmarshal([]byte(f.run("flatten", name, "--detach", "-o", "json")), &started))
	return started.ID
}

func (f *family) awaitFlat(name, task string) {
	f.gateway().must("task", "wait", task)
	if v := mustJSON[api.Volume](f.gateway(), "volume", "info", name); v.Source != "" {
		f.t.Fatalf("%s is still a clone of %s", name, v.Source)
	}
}

// flatten begins before the volume is opened, or after.
func (f *family) flatten() {
	name, task := f.pick(isVolume), ""
	if f.rng.IntN(2) == 0 {
		task = f.startFlatten(name)
	}
	f.use(name, func(conn *client.Conn) {
		if task == "" {
			task = f.startFlatten(name)
		}
		f.scribble(name, conn)
		f.awaitFlat(name, task)
	})
}

// crash kills a gateway that has written without a flush. The long form has it flatten too, and kills a leader.
func (f *family) crash() {
	name, i, task := f.pick(isVolume), f.rng.IntN(len(f.gateways)), ""
	f.t.Log("crash with", name)
	f.scribble(name, f.gateways[i].open(name))
	if inForm(false, f.rng.IntN(3) == 0) {
		task = f.startFlatten(name)
	}
	f.gateways[i].signal(syscall.SIGKILL)
	f.gateways[i].wait()
	if inForm(false, f.cluster != nil && f.rng.IntN(3) == 0) {
		leader := f.cluster.awaitHealthy().mostLeading()
		f.cluster.kill(leader)
		f.cluster.must("cluster", "start", leader)
	}
	f.gateways[i] = f.serve(i)
	if task != "" {
		f.awaitFlat(name, task)
	}
	f.checkAt(f.gateways[i], name)
}

// use changes a volume, and reads it at another gateway too.
func (f *family) use(name string, meanwhile func(*client.Conn)) {
	f.t.Log("change", name)
	i := f.rng.IntN(len(f.gateways))
	writer := f.gateways[i].open(name)
	f.scribble(name, writer)
	reader := f.gateways[len(f.gateways)-1-i].open(name)
	f.compare(name, reader)
	if meanwhile != nil {
		meanwhile(writer)
	}
	f.scribble(name, writer)
	f.compare(name, reader)
	f.compare(name, writer)
	must(f.t, errors.Join(reader.Close(), writer.Close()))
	f.settle()
}

// scribble makes changes at once that lie side by side, and so often share a block.
func (f *family) scribble(name string, conn *client.Conn) {
	content, ctx := f.content[name], f.t.Context()
	var all errgroup.Group
	for i, end := 0, f.rng.IntN(len(content)); i < 8 && end < len(content); i++ {
		off := end
		end += 1 + f.rng.IntN(1<<(8+f.rng.IntN(11)))
		if f.rng.IntN(3) == 0 {
			end = (end + 4095) &^ 4095
		}
		end = min(end, len(content))
		data, at, n := content[off:end], uint64(off), uint64(end-off)
		switch f.rng.IntN(8) {
		case 0:
			clear(data)
			all.Go(func() error { return conn.Trim(ctx, at, n, 0) })
		case 1:
			clear(data)
			all.Go(func() error { return conn.WriteZeroes(ctx, at, n, client.CommandFlags(n%2)*client.FlagNoHole) })
		case 2: // stays as it is
		default:
			for j := range data {
				data[j] = byte(f.rng.Uint32())
			}
			all.Go(func() error { return conn.Write(ctx, data, at, 0) })
		}
	}
	must(f.t, all.Wait())
}

func (f *family) check(name string) { f.checkAt(f.gateway(), name) }

func (f *family) checkAt(g *gateway, name string) {
	conn := g.open(name)
	f.compare(name, conn)
	must(f.t, conn.Close())
	f.settle()
}

// compare reads all, in pieces of any size. No hole may hide data.
func (f *family) compare(name string, conn *client.Conn) {
	want := f.content[name]
	got := make([]byte, len(want))
	for off, n := 0, 0; off < len(got); off += n {
		n = min(len(got)-off, 1+f.rng.IntN(1<<(12+f.rng.IntN(9))))
		must(f.t, conn.Read(f.t.Context(), got[off:off+n], uint64(off), 0))
	}
	f.same(name, got, want)
	extents, err := conn.BlockStatus(f.t.Context(), 0, uint64(len(got)), 0)
	must(f.t, err)
	rest := got
	for _, e := range extents {
		if e.Flags != 0 {
			clear(rest[:e.Length])
		}
		rest = rest[e.Length:]
	}
	f.same("the allocation of "+name, got, want)
}

func (f *family) same(what string, got, want []byte) {
	for i := range want {
		if got[i] != want[i] {
			f.t.Fatalf("%s has %#x at %d, want %#x", what, got[i], i, want[i])
		}
	}
}
