package member

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/nbd/image"
	"github.com/opencurve/curve-nbd/operate/admin"
)

func TestMachinesLeaveAsTheyCameAndTheLastMDSGoesLast(t *testing.T) {
	s := newSite(t)
	first, second := s.newBox(), s.newBox()
	before := []string{first.picture(), second.picture()}
	must(t, first.run(first.setUp()))
	must(t, second.run(second.setUp()))
	s.edit(func() { s.members[1].Voter = false })
	first.refuses(backend.ErrBusy, "only MDS", first.leave)
	must(t, second.leave())
	second.wantPicture("after leaving", before[1])
	must(t, first.leave())
	if settings, err := os.ReadFile(first.path(gatewayFile)); err != nil || !strings.Contains(before[0], string(settings)) || len(first.units) != 1 {
		t.Errorf("the last machine has %d units, and the settings %q, %v", len(first.units), settings, err)
	}
}

func TestLeaveRefusesWhileTheReplicasHaveNoRoom(t *testing.T) {
	s, boxes := newCluster(t, 3)
	b := boxes[2]
	b.refuses(backend.ErrBusy, "add the replacement", b.leave)
	b.refuses(backend.ErrBusy, "add the replacement", func() error { return b.run(b.RemoveDisk(t.Context(), b.request.Disks[0])) })
	replacement := s.newBox()
	must(t, replacement.run(replacement.setUp()))
	s.edit(func() {
		for _, c := range s.servers {
			c.FreeBytes = 1 << 30
		}
	})
	b.refuses(backend.ErrBusy, "add a disk", b.leave)
	s.edit(func() {
		s.servers[3].FreeBytes = 100 << 30
		if s.servers[2].State != backend.ServerOnline {
			t.Errorf("after the refusals, its chunkserver is %s", s.servers[2].State)
		}
	})
	var said string
	b.Say = func(line string) { said += line + "\n" }
	must(t, b.leave())
	if mds, chunkservers := s.listed(b); mds+chunkservers > 0 || !strings.Contains(said, "two MDS are left") {
		t.Errorf("%d MDS and %d chunkservers are listed after\n%s", mds, chunkservers, said)
	}
}

func TestDiskIsErasedOnlyAfterItsReplicasHaveMoved(t *testing.T) {
	s, boxes := newCluster(t, 3)
	b, old := boxes[2], boxes[2].chunkserver()
	must(t, b.run(b.AddDisks(t.Context(), []string{b.path("/d2")}, "")))
	b.refuses(backend.ErrNotFound, old.disk(), func() error { return b.run(b.RemoveDisk(t.Context(), b.path("/d3"))) })
	s.edit(func() { s.slowMoves = true })
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	b.Say = func(line string) {
		if strings.Contains(line, "replicas left: 1") {
			interrupt()
		}
	}
	before := b.picture()
	plan, err := b.RemoveDisk(ctx, old.disk())
	must(t, err)
	defer plan.Close()
	if err := plan.Run(ctx); err == nil {
		t.Error("it has not waited for the move")
	}
	b.wantPicture("after an interruption", before)
	s.edit(func() { s.slowMoves = false })
	must(t, b.run(b.RemoveDisk(t.Context(), old.disk())))
	if _, chunkservers := s.listed(b); chunkservers != 1 || exists(old.DataDir) || exists(b.path(old.file())) || isEmpty(b.path("/d2")) {
		t.Errorf("after a repetition, the machine has\n%s", b.picture())
	}
}

func TestDataThatTheClusterDoesNotListIsNotErased(t *testing.T) {
	s, boxes := newCluster(t, 2)
	s.edit(func() { s.servers[1].Address = s.subnet + "2:1" })
	boxes[1].refuses(backend.ErrNotFound, "has data", boxes[1].leave)
}

func TestForcedLeaveNeedsNoClusterAndDeletesNoData(t *testing.T) {
	_, boxes := newCluster(t, 1)
	b, disk := boxes[0], boxes[0].chunkserver()
	must(t, b.Stop(t.Context(), mdsUnit))
	must(t, b.run(b.Leave(t.Context(), true)))
	for _, dir := range []string{disk.DataDir, b.path(mdsDir), b.path(tlsDir), b.path(serversDir)} {
		if kept, _ := filepath.Glob(dir + ".left-*/*"); len(kept) == 0 || exists(dir) {
			t.Errorf("%s was not renamed:\n%s", dir, b.picture())
		}
	}
	if len(b.units) != 1 || b.PID(t.Context(), gatewayUnit) == 0 {
		t.Errorf("these run: %v", b.units)
	}
}

func TestNobodyLosesAVolumeOfTheGatewayUnasked(t *testing.T) {
	b := newSite(t).newBox()
	b.runGateway()
	must(t, b.run(b.setUp())) // a gateway without volumes is no obstacle
	must(t, admin.Gateway{Address: b.control, Timeout: time.Minute}.Ask(t.Context(), func(ctx context.Context, gw *control.Client) error {
		_, err := gw.CreateVolume(ctx, backend.VolumeSpec{Name: "v", Size: 1 << 20})
		return err
	}))
	user, err := image.OpenExport(t.Context(), client.Target{Network: "unix", Address: control.DataPath(strings.TrimPrefix(b.control, "unix:")), Export: "v"})
	must(t, err)
	defer user.Close(t.Context())
	b.refuses(plain.ErrUsage, "serves volumes", func() error { return b.run(b.setUp()) })
	b.refuses(backend.ErrBusy, "in use", func() error { return b.run(b.Leave(t.Context(), true)) })
}

func TestRestartIsRefusedIfItCouldCostTheQuorumOrAServer(t *testing.T) {
	s, boxes := newCluster(t, 3)
	b := boxes[0]
	plan, err := b.Restart(t.Context())
	must(t, err)
	plan.Close()
	if len(plan.Steps()) != 2 {
		t.Errorf("a healthy cluster gets the steps %q", plan.Steps())
	}
	restart := func() error { return b.run(b.Restart(t.Context())) }
	must(t, boxes[1].Stop(t.Context(), boxes[1].chunkserver().unit()))
	s.edit(func() { s.servers[1].State = backend.ServerOffline })
	b.started = nil
	b.refuses(backend.ErrBusy, "", restart)
	b.CheckSettings = func(_, _ string) error { return errPlanted }
	if err := restart(); !errors.Is(err, errPlanted) || len(b.started) > 0 {
		t.Errorf("with bad settings: %v, and %q were restarted", err, b.started)
	}
}

func TestGatewayThatDoesNotAnswerIsNotTakenForUnused(t *testing.T) {
	b := newSite(t).newBox()
	b.runGateway()
	must(t, b.run(b.setUp()))
	path := strings.TrimPrefix(b.control, "unix:")
	must(t, os.Remove(path))
	broken, err := net.Listen("unix", path)
	must(t, err)
	defer broken.Close()
	go func() {
		for conn, err := broken.Accept(); err == nil; conn, err = broken.Accept() {
			conn.Close()
		}
	}()
	b.refuses(control.ErrUnreachable, "volumes of its own", func() error { return b.run(b.setUp()) })
	b.refuses(control.ErrUnreachable, "in use", func() error { return b.run(b.Leave(t.Context(), true)) })
}
