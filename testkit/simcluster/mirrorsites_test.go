//go:build planted && !race

package simcluster

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os/exec"
	"sync"
	"sync/atomic"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	exports "github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/nbd"
	"github.com/opencurve/curve-nbd/nbd/mirror"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/embedded"
)

// mirrorSite is one store of the model of mirrors: a data directory with its gateway, or a small cluster with two.
type mirrorSite struct {
	*mirrorStory
	number int
	// cluster is nil for a directory, which is in dir. saved is an older copy of that.
	cluster    *restoreRun
	dir, saved string
	gateways   []*mirrorGateway
	// head is what the volumes hold while the site is the primary, and nil otherwise.
	head *contents
	// keeps has the snapshots that the site must still have.
	keeps map[string]bool
	// rotten has the writes whose blocks were damaged here.
	rotten map[position]uint32
	// full says that a directory has no space, which its reserve finds.
	full    atomic.Bool
	reserve *disk.Reserve
	// cutOff is the gateway that does not reach its cluster, or -1.
	cutOff int
	// disturbed says that a fault has met the last command.
	disturbed bool
}

type mirrorGateway struct {
	*exports.Gateway
	mirrors *mirror.Service
	life    context.Context
	kill    func()
}

func (s *mirrorSite) other() *mirrorSite { return s.sites[1-s.number] }

func (s *mirrorSite) any() *mirrorGateway {
	if s.cutOff >= 0 {
		return s.gateways[1-s.cutOff]
	}
	return s.gateways[s.rnd.IntN(len(s.gateways))]
}

// host is a loopback address, since the model has no certificates.
func (s *mirrorSite) host(i int) string { return fmt.Sprintf("127.0.%d.%d", s.number, i+1) }

func (s *mirrorSite) uris() (all []string) {
	for i := range s.gateways {
		all = append(all, "nbd://"+s.host(i))
	}
	return all
}

func (s *mirrorSite) found(isCluster bool) {
	s.keeps, s.dir, s.gateways = map[string]bool{}, s.t.TempDir(), make([]*mirrorGateway, 1)
	s.rotten, s.cutOff = map[position]uint32{}, -1
	if isCluster {
		s.cluster, s.gateways = newRestoreRun(s.t, s.rnd.Uint64()), make([]*mirrorGateway, 2)
		s.must(s.cluster.startSettled())
	}
	for i := range s.gateways {
		s.start(i)
	}
}

func (s *mirrorSite) close() {
	for _, g := range s.gateways {
		g.kill()
	}
	if s.cluster != nil {
		s.cluster.close()
	}
}

func (s *mirrorSite) connect(i int) (meta backend.Meta, chunks backend.Chunks, kill, free func()) {
	if s.cluster == nil {
		s.reserve = disk.NewReserve(s.space)
		b, err := embedded.Open(s.dir, embedded.Options{Log: slog.New(slog.DiscardHandler), Chunks: chunkstore.Options{Reserve: s.reserve}})
		s.must(err)
		return b.Meta(), b.Chunks(), func() {}, func() { _ = b.Close() }
	}
	meta, chunks, cut, err := clusterSite{s.cluster.nemesis}.connect(i)
	s.must(err)
	return meta, chunks, func() { cut(); _ = meta.Close() }, func() { _ = chunks.Close() }
}

func (s *mirrorSite) start(i int) {
	meta, chunks, kill, free := s.connect(i)
	life, die := context.WithCancel(context.Background())
	g, p := exports.New(meta, chunks, exports.Options{Owner: s.host(i)}), s.wan.Start(s.host(i))
	o := mirror.Options{
		Gateway: g, Meta: meta, Name: s.host(i), Now: time.Now, Log: slog.New(slog.DiscardHandler),
		Dial: func(ctx context.Context, _, address string) (net.Conn, error) { return p.Dial(ctx, address) },
	}
	if s.cluster == nil {
		o.Room = s.reserve.Room
	}
	m := mirror.New(o)
	server, l := nbd.NewServer(g, nbd.Options{Mirrors: m.Accept}), p.Listen(10809)
	var parts sync.WaitGroup
	parts.Go(func() { _ = server.Serve(l) })
	parts.Go(func() { m.Serve(life) })
	parts.Go(func() {
		for waits.Sleep(life, 2*time.Second) {
			m.Wake()
		}
	})
	s.gateways[i] = &mirrorGateway{g, m, life, sync.OnceFunc(func() {
		p.Kill()
		kill()
		die()
		s.running.Go(func() {
			_, _ = g.Close(life), server.Shutdown(life)
			parts.Wait()
			free()
		})
	})}
}

// copyOf returns what a crash would leave of a directory.
func (s *mirrorSite) copyOf(dir string) string {
	synctest.Wait()
	to := s.t.TempDir()
	out, err := exec.Command("cp", "-a", "--sparse=always", dir+"/.", to).CombinedOutput()
	if err != nil {
		s.t.Fatalf("%v: %s", err, out)
	}
	return to
}

func (s *mirrorSite) crash() {
	i := s.rnd.IntN(len(s.gateways))
	s.note("%s crashes", s.host(i))
	if s.cluster == nil {
		s.dir = s.copyOf(s.dir)
	}
	s.gateways[i].kill()
	s.start(i)
}

func (s *mirrorSite) crashServer() {
	if c := s.cluster; c != nil {
		m := pick(c.cluster, c.machines()...)
		s.note("%s of site %d loses power", m.host, s.number)
		m.stop(true)
		<-m.process.Load().closed
		m.start()
		time.Sleep(3 * time.Second)
	}
}

// partition silently drops what one gateway of the other site gets from this one, for a while.
func (s *mirrorSite) partition() {
	from, to, d := s.host(s.rnd.IntN(len(s.gateways))), s.other().host(0), time.Duration(s.rnd.IntN(25))*time.Second
	s.note("%s does not reach %s for %v", from, to, d)
	heal := s.wan.Block(from, to)
	s.running.Go(func() { time.Sleep(d); heal() })
}

func (s *mirrorSite) backUp() {
	s.note("site %d is backed up", s.number)
	if s.cluster == nil {
		s.saved = s.copyOf(s.dir)
		return
	}
	s.cluster.backup.Reset()
	s.cluster.takeBackup()
}

// goBack restores the metadata of a cluster, and gives up the newer snapshots. A directory goes back as a whole.
func (s *mirrorSite) goBack() {
	c := s.cluster
	s.note("site %d is restored", s.number)
	if c == nil {
		s.gateways[0].kill()
		s.dir = s.copyOf(s.saved)
		s.start(0)
		return
	}
	c.restore()
	ctx, cancel := context.WithTimeout(c.life, time.Hour)
	defer cancel()
	volumes, err := c.meta.Volumes(ctx, "")
	s.must(err)
	s.must(c.meta.AcceptRestoreGivingUp(ctx, []backend.VolumeID{volumes[0].ID, volumes[1].ID}))
	s.backUp()
}
