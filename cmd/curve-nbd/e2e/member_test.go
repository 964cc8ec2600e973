//go:build !quick

package e2e

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/operate/member"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/testkit/poll"
)

// box is a machine in a directory, with a loopback address of its own. It runs its units as processes.
type box struct {
	t *testing.T
	member.Machine
	request member.Request
	units   map[string]*gateway
	// failing is a part of the name of the unit whose next start is reported as failed.
	failing string
}

func newBox(t *testing.T, address string) *box {
	root := socketDir(t)
	b := &box{t: t, units: map[string]*gateway{}, request: member.Request{Address: address, Machine: address, Zone: address, Disks: []string{root + "/d1"}}}
	b.Machine = member.Machine{Root: root, Services: b, Say: func(line string) { t.Log(address, line) }}
	for _, dir := range []string{"/etc/curve", "/var/lib", "/d1", "/d2"} {
		must(t, os.MkdirAll(root+dir, 0o755))
	}
	settings := fmt.Sprintf("# mine\ndata_dir: %[1]s/run/data\ncontrol: unix:%[1]s/run/control.sock\ntls_dir: %[1]s/etc/curve/tls\n", root)
	must(t, os.WriteFile(root+"/etc/curve/curve-nbd.yaml", []byte(settings), 0o644))
	must(t, b.Start(t.Context(), "curve-nbd.service"))
	return b
}

func (b *box) env() []string {
	return []string{"CURVE_CONFIG=" + b.Root + "/etc/curve/curve-nbd.yaml", "CURVE_TLS_DIR=" + b.Root + "/etc/curve/tls"}
}

func (b *box) Start(ctx context.Context, unit string) error {
	_ = b.Stop(ctx, unit)
	args := []string{"serve"}
	if name, ok := strings.CutPrefix(strings.TrimSuffix(unit, ".service"), "curve-nbd-"); ok {
		args = []string{strings.Split(name, "@")[0], "--config", b.Root + "/etc/curve/servers/" + strings.Replace(name, "@", "-", 1) + ".yaml"}
	}
	b.units[unit] = launch(b.t, b.env(), args...)
	if !b.units[unit].says("listening ") {
		return errors.New(b.units[unit].said())
	}
	if b.failing != "" && strings.Contains(unit, b.failing) {
		b.failing = ""
		return errors.New("planted failure")
	}
	return nil
}

func (b *box) Stop(_ context.Context, unit string) error {
	if g := b.units[unit]; g != nil {
		_ = g.cmd.Process.Signal(os.Interrupt)
		g.wait()
		delete(b.units, unit)
	}
	return nil
}

func (b *box) PID(_ context.Context, unit string) int {
	if g := b.units[unit]; g != nil {
		return g.cmd.Process.Pid
	}
	return 0
}

func (b *box) Enable(context.Context, string) error                { return nil }
func (b *box) RestartLater(ctx context.Context, unit string) error { return b.Start(ctx, unit) }
func (b *box) Reload(ctx context.Context, unit string) error       { return b.Start(ctx, unit) }
func (b *box) Owner() (int, int, error)                            { return os.Getuid(), os.Getgid(), nil }

func (b *box) run(plan *member.Plan, err error) error {
	if err != nil {
		return err
	}
	defer plan.Close()
	return plan.Run(b.t.Context())
}

func (b *box) join(first *box) (*member.Plan, error) {
	token, err := first.Invite(b.t.Context(), time.Hour)
	invitation, damaged := pki.ParseInvitation(token)
	if err := errors.Join(err, damaged); err != nil {
		return nil, err
	}
	return b.Join(b.t.Context(), invitation, b.request)
}

func (b *box) says(words string) string {
	b.t.Helper()
	o := cli(b.t, b.env(), strings.Fields(words)...)
	if o.code != 0 {
		b.t.Fatalf("%s: exit code %d: %s%s", words, o.code, o.stdout, o.stderr)
	}
	return o.stdout
}

// picture has the machine's settings, the names of its files, and the number of its units.
func (b *box) picture() string {
	settings, err := os.ReadFile(b.Root + "/etc/curve/curve-nbd.yaml")
	lines := []string{string(settings), fmt.Sprint(len(b.units), " units")}
	must(b.t, errors.Join(err, filepath.WalkDir(b.Root, func(path string, _ fs.DirEntry, err error) error {
		lines = append(lines, path)
		if path == b.Root+"/run" {
			return fs.SkipDir
		}
		return err
	})))
	return strings.Join(lines, "\n")
}

func TestAFailedSetUpLeavesMachineAndClusterAsTheyWere(t *testing.T) {
	t.Parallel()
	first, second := newBox(t, "127.38.1.1"), newBox(t, "127.38.1.2")
	second.request.Disks = append(second.request.Disks, second.Root+"/d2")
	for _, b := range []*box{first, second} {
		plan := func() (*member.Plan, error) {
			if b == first {
				return b.Init(t.Context(), b.request)
			}
			return b.join(first)
		}
		before := b.picture()
		for _, unit := range []string{"mds", "curve-nbd.service", fmt.Sprintf("d%d.service", len(b.request.Disks))} {
			b.failing = unit
			if err := b.run(plan()); err == nil || !strings.HasSuffix(err.Error(), "planted failure") {
				t.Fatalf("with a failure of %s: %v", unit, err)
			}
			if after := b.picture(); after != before {
				t.Fatalf("a failure of %s has left\n%s\nof\n%s", unit, after, before)
			}
			if b == second && strings.Contains(first.says("mds list")+first.says("chunkserver list"), b.request.Address) {
				t.Fatalf("the cluster lists the machine after a failure of %s", unit)
			}
		}
		must(t, b.run(plan()))
		again, err := plan()
		must(t, err)
		again.Close()
		if len(again.Steps()) > 0 {
			t.Errorf("a repetition would %q", again.Steps())
		}
	}
	if copysets := first.says("copyset list -o json"); strings.TrimSpace(copysets) != "[]" {
		t.Errorf("three disks on two machines have copysets: %s", copysets)
	}
	if err := first.run(first.Leave(t.Context(), false)); !errors.Is(err, backend.ErrBusy) {
		t.Errorf("the only voting MDS leaves: %v", err)
	}
	must(t, second.run(second.Leave(t.Context(), false)))
	must(t, first.run(first.Leave(t.Context(), false)))
	second.says("volume create local --size 1M")
	if err := second.run(second.Init(t.Context(), second.request)); err == nil || !strings.Contains(err.Error(), "serves volumes") {
		t.Errorf("init beside a local volume: %v", err)
	}
}

func TestMachinesThatJoinAtOnceRunThreeMDS(t *testing.T) {
	t.Parallel()
	first := newBox(t, "127.38.2.1")
	must(t, first.run(first.Init(t.Context(), first.request)))
	var joining sync.WaitGroup
	var plans []func()
	for n := 2; n <= 5; n++ {
		b := newBox(t, fmt.Sprint("127.38.2.", n))
		b.request.Disks = nil
		plan, err := b.join(first) // each has seen a single MDS
		plans = append(plans, func() {
			if err := b.run(plan, err); err != nil {
				t.Error(err)
			}
		})
	}
	for _, run := range plans {
		joining.Go(run)
	}
	joining.Wait()
	waitFor(t, "three MDS vote, and the first machine knows them and five gateways", func() bool {
		cache, _ := os.ReadFile(first.Root + "/etc/curve/mds-addresses")
		return len(strings.Fields(string(cache))) == 3 && strings.Count(first.says("mds list"), "follower") == 2 && strings.Count(first.says("gateway list"), "online") == 5
	})

	// The settings of the first machine name only its own MDS.
	must(t, first.Stop(t.Context(), "curve-nbd-mds.service"))
	must(t, first.Start(t.Context(), "curve-nbd.service"))
	first.says("volume create db --size 1G")
	o := cli(t, first.env(), "doctor")
	if o.code != 7 || !slices.ContainsFunc(strings.Split(o.stdout, "\n"), func(line string) bool {
		return strings.Contains(line, "failed") && strings.Contains(line, "cannot reach mds1")
	}) {
		t.Errorf("doctor: exit code %d: %s", o.code, o.stdout)
	}
}

var waitFor = poll.Wait{Limit: testTimeout, Every: 200 * time.Millisecond}.Until
