package gateway

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// connect attaches a client as the NBD server does. Its Release is a broken connection.
func connect(g *Gateway, volume, client string) (*Handle, error) {
	return g.Attach(ctx, attach.Request{Volume: volume, Policy: attach.Roaming, Key: client, Writer: attach.Writer{Name: client}})
}

func writeAndVanish(t *testing.T, g *Gateway, volume, client string) {
	t.Helper()
	h, err := connect(g, volume, client)
	must(t, err)
	defer h.Release()
	write(t, h, 0, 1)
}

func wantRefused(t *testing.T, g *Gateway, client string) {
	t.Helper()
	h, err := connect(g, "v", client)
	if err == nil {
		h.Release()
	}
	if !errors.Is(err, attach.ErrOutdated) {
		t.Errorf("%s connects with error %v", client, err)
	}
}

func TestClientThatIsOutdatedAfterItHasReconnectedFencesNobody(t *testing.T) {
	hosts := newHosts(t)
	writeAndVanish(t, hosts.a, "v", "old")
	old, err := connect(hosts.a, "v", "old")
	must(t, err)
	defer old.Release()
	rightful, err := connect(hosts.b, "v", "new")
	must(t, err)
	defer rightful.Release()
	write(t, rightful, 0, 2)
	err = serve(old, backend.OpWrite, 0, block(3))
	if !errors.Is(err, attach.ErrOutdated) || hosts.owner(t) != "b" {
		t.Errorf("the write has error %v, and the owner is %q", err, hosts.owner(t))
	}
	write(t, rightful, 4096, 2)
}

func TestVolumeThatGetsItsNameBackRefusesItsFormerWriter(t *testing.T) {
	g := newHosts(t).a
	writeAndVanish(t, g, "v", "old")
	_, err := g.RenameVolume(ctx, "v", "w")
	must(t, err)
	writeAndVanish(t, g, "w", "new")
	_, err = g.RenameVolume(ctx, "w", "v")
	must(t, err)
	wantRefused(t, g, "old")
}

func TestOnlyAnotherWriterOutdatesTheClientOfARenamedVolume(t *testing.T) {
	g := newHosts(t).a
	rename := func(from, to string) {
		t.Helper()
		_, err := g.RenameVolume(ctx, from, to)
		must(t, err)
	}
	rename("v", "w")
	writeAndVanish(t, g, "w", "old")
	rename("w", "v")
	rename("v", "w")
	writeAndVanish(t, g, "w", "old")

	rename("w", "x")
	writeAndVanish(t, g, "x", "new")
	rename("x", "v")
	wantRefused(t, g, "old")
	wasRefused, err := g.Admit(ctx, "v", "old", nil)
	if !wasRefused || err != nil {
		t.Errorf("the client was refused: %v, %v", wasRefused, err)
	}
	writeAndVanish(t, g, "v", "old")
}

// recordsAway is metadata whose lists of writers cannot be reached for a while.
type recordsAway struct {
	backend.Meta
	away atomic.Bool
}

func (m *recordsAway) Record(ctx context.Context, key string) (backend.Record, error) {
	if m.away.Load() && strings.HasPrefix(key, "writers/") {
		return backend.Record{}, backend.ErrUnreachable
	}
	return m.Meta.Record(ctx, key)
}

func TestClientBeginsToWriteWithoutTheMDSAndIsListedLater(t *testing.T) {
	hosts := newHosts(t)
	meta := &recordsAway{Meta: hosts.a.meta}
	g := New(meta, hosts.a.chunks, Options{Owner: "c"})
	defer g.Close(ctx)
	idle, err := connect(g, "v", "idle")
	must(t, err)
	meta.away.Store(true)
	writeAndVanish(t, g, "v", "old")
	meta.away.Store(false)
	idle.Release()
	must(t, waits.PollFor(t.Context(), func() bool {
		saved, _ := hosts.a.book.Read(ctx, "v")
		return len(saved) > 0
	}))
	writeAndVanish(t, hosts.a, "v", "new")
	wantRefused(t, hosts.b, "old")
}

func TestRefusalOfAFirstWriteLeavesTheOpenAlone(t *testing.T) {
	hosts := newHosts(t)
	writeAndVanish(t, hosts.a, "v", "old")
	writeAndVanish(t, hosts.a, "v", "new")
	meta := &recordsAway{Meta: hosts.a.meta}
	g := New(meta, hosts.a.chunks, Options{Owner: "c"})
	defer g.Close(ctx)
	meta.away.Store(true)
	unit, err := g.Attach(ctx, attach.Request{Volume: "v", Policy: attach.SharedUnit, Kind: attach.Unit})
	must(t, err)
	defer unit.Release()
	old, err := connect(g, "v", "old") // the gateway cannot know yet that it is outdated
	must(t, err)
	defer old.Release()
	meta.away.Store(false)
	err = serve(old, backend.OpWrite, 0, block(3))
	if !errors.Is(err, attach.ErrOutdated) || unit.IsLost() {
		t.Errorf("the write has error %v, and the unit is %s", err, unit.Attachment().State())
	}
}

func TestReadOnlyGatewayOfCurveBSAdmitsNoOutdatedClient(t *testing.T) {
	hosts := newHosts(t)
	g := hosts.a
	writeAndVanish(t, g, "v", "old")
	writeAndVanish(t, hosts.b, "v", "new")
	wantRefused(t, g, "old")
	reader := New(g.meta, g.chunks, Options{Owner: "c", ReadOnly: true, CurveBS: &CurveBS{}})
	defer reader.Close(ctx)
	if _, err := reader.Admit(ctx, "v", "old", nil); !errors.Is(err, backend.ErrReadOnly) {
		t.Errorf("a read-only gateway answers with %v", err)
	}
	v, err := g.meta.Volume(ctx, "v")
	must(t, err)
	if listed, err := reader.book.Read(ctx, listOf(v.ID)); err != nil || !slices.ContainsFunc(listed, func(l attach.Listed) bool { return l.Name == "old" }) {
		t.Errorf("the volume's writers are %+v, %v", listed, err)
	}
	wantRefused(t, g, "old")
}
