package member

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/daemon"
	"github.com/opencurve/curve-nbd/operate/store"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/testkit"
)

var errPlanted = errors.New("planted failure")

var must = testkit.Must

// testSite is what all MDS of a cluster know. It has no raft and no heartbeats, so no test waits for a timeout. The
// certificates, tokens and connections are real. Package e2e has real servers.
type testSite struct {
	pb.UnimplementedTopologyServer
	pb.UnimplementedMetaServer
	pb.UnimplementedPoolsServer
	t *testing.T
	// subnet has loopback addresses that no other test of the process has.
	subnet string
	boxes  []*box

	mu       sync.Mutex
	lastID   uint32
	members  []*pb.Member
	servers  []*backend.ServerInfo
	copysets []backend.CopysetInfo
	pools    []*pb.PoolInfo
	seats    backend.Record
	// ledger has the records of package health.
	ledger backend.RecordStore
	// slowMoves keeps the replicas on a chunkserver that retires.
	slowMoves bool
}

var sites atomic.Uint32

func newSite(t *testing.T) *testSite {
	t.Parallel()
	n := uint32(os.Getpid())*32 + sites.Add(1)
	return &testSite{t: t, subnet: fmt.Sprintf("127.%d.%d.", 64+n/256%190, n%256)}
}

// newCluster returns machines with one disk each, of which the first three have the replicas of a copyset.
func newCluster(t *testing.T, machines int) (*testSite, []*box) {
	s := newSite(t)
	for range machines {
		b := s.newBox()
		must(t, b.run(b.setUp()))
	}
	if machines >= 3 {
		s.edit(s.placeCopyset)
	}
	return s, s.boxes
}

func (s *testSite) placeCopyset() {
	c := backend.CopysetInfo{Copyset: backend.Copyset{ID: 1}, Leader: s.servers[0].ID, Term: 1, Replicas: map[backend.ServerID]backend.ReplicaStatus{}}
	for _, one := range s.servers[:3] {
		c.Peers, one.Copysets, one.UsedBytes = append(c.Peers, one.ID), 1, 10<<30
	}
	for _, id := range c.Peers {
		c.Replicas[id] = backend.ReplicaStatus{Copyset: 1, State: backend.ReplicaOK, Leader: c.Leader, Term: 1, Voters: c.Peers}
	}
	s.copysets = append(s.copysets, c)
}

func (s *testSite) edit(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

// listed returns how many MDS and chunkservers the cluster has at the address of a machine.
func (s *testSite) listed(b *box) (mds, chunkservers int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range s.members {
		mds += strings.Count(m.Address, b.request.Address+":")
	}
	for _, c := range s.servers {
		chunkservers += strings.Count(c.Address, b.request.Address+":")
	}
	return mds, chunkservers
}

func (s *testSite) ListServers(context.Context, *pb.ListServersRequest) (*pb.ServerList, error) {
	list := new(pb.ServerList)
	for _, c := range s.servers {
		list.Servers = append(list.Servers, pb.ServerOf(*c))
	}
	return list, nil
}

func (s *testSite) ListCopysets(context.Context, *pb.ListCopysetsRequest) (*pb.CopysetList, error) {
	list := pb.CopysetsOf(s.copysets)
	list.Pools = s.pools
	return list, nil
}

func (s *testSite) ListPools(context.Context, *pb.ListPoolsRequest) (*pb.PoolList, error) {
	return &pb.PoolList{Pools: s.pools}, nil
}

func (s *testSite) CreatePool(_ context.Context, pool *pb.PoolInfo) (*pb.PoolsReply, error) {
	s.pools = append(s.pools, pool)
	return new(pb.PoolsReply), nil
}

func (s *testSite) server(id uint32) *backend.ServerInfo {
	return s.servers[slices.IndexFunc(s.servers, func(c *backend.ServerInfo) bool { return uint32(c.ID) == id })]
}

func (s *testSite) RetireServer(_ context.Context, r *pb.RetireServerRequest) (*pb.RetireServerReply, error) {
	c := s.server(r.Server)
	c.State = backend.ServerRetiring
	if !s.slowMoves {
		c.State, c.Copysets, c.UsedBytes = backend.ServerRetired, 0, 0
	}
	return &pb.RetireServerReply{}, nil
}

func (s *testSite) ForgetServer(_ context.Context, r *pb.ForgetServerRequest) (*pb.ForgetServerReply, error) {
	gone := s.server(r.Server)
	if !gone.Silent || gone.Copysets > 0 {
		s.t.Errorf("a real MDS would refuse to forget %+v", gone)
	}
	s.servers = slices.DeleteFunc(s.servers, func(c *backend.ServerInfo) bool { return c == gone })
	return &pb.ForgetServerReply{}, nil
}

func (s *testSite) GetRecord(context.Context, *pb.GetRecordRequest) (*pb.Record, error) {
	if s.seats.Data == nil {
		return nil, backend.ErrNotFound
	}
	return pb.RecordOf(s.seats), nil
}

func (s *testSite) ListRecords(ctx context.Context, r *pb.ListRecordsRequest) (*pb.RecordPage, error) {
	list := new(pb.RecordPage)
	if s.ledger == nil {
		return list, nil
	}
	all, err := s.ledger.Records(ctx, string(r.Prefix))
	for _, one := range all {
		list.Records = append(list.Records, pb.RecordOf(one))
	}
	return list, err
}

func (s *testSite) PutRecord(_ context.Context, r *pb.PutRecordRequest) (*pb.PutRecordReply, error) {
	s.seats = backend.Record{Key: string(r.Key), Data: r.Data, Version: r.Version + 1}
	return &pb.PutRecordReply{Version: s.seats.Version}, nil
}

func (s *testSite) DeleteRecord(context.Context, *pb.DeleteRecordRequest) (*pb.DeleteRecordReply, error) {
	s.seats = backend.Record{}
	return &pb.DeleteRecordReply{}, nil
}

// oneMDS answers the calls about the raft group.
type oneMDS struct {
	pb.UnimplementedMembersServer
	site *testSite
	id   uint32
}

func (m oneMDS) Who(context.Context, *pb.WhoRequest) (*pb.MemberList, error) {
	all := slices.Clone(m.site.members)
	return &pb.MemberList{Self: m.id, Leader: all[0].Id, LeaderAddress: all[0].Address, Term: 1, Members: all, Version: math.MaxUint32}, nil
}

func (m oneMDS) RemoveMember(_ context.Context, r *pb.RemoveMemberRequest) (*pb.RemoveMemberReply, error) {
	m.site.members = slices.DeleteFunc(m.site.members, func(m *pb.Member) bool { return m.Id == r.Id })
	return &pb.RemoveMemberReply{}, nil
}

// box is a machine in a directory, and its systemd.
type box struct {
	Machine
	t       *testing.T
	site    *testSite
	request Request
	control string
	// units has the function that stops each running unit.
	units   map[string]func()
	started []string
	// failing is a part of the name of the unit whose next start is reported as failed.
	failing string
}

func (s *testSite) newBox() *box {
	root, err := filepath.EvalSymlinks(s.t.TempDir())
	must(s.t, err)
	dir, err := os.Open(root)
	must(s.t, err)
	address := fmt.Sprint(s.subnet, len(s.boxes)+1)
	b := &box{t: s.t, site: s, request: Request{Address: address, Machine: address, Disks: []string{root + "/d1"}}, units: map[string]func(){}}
	b.control = fmt.Sprintf("unix:/proc/self/fd/%d/run/control", dir.Fd()) // the path of a socket must be short
	b.Machine = Machine{Root: root, Services: b, Say: func(string) {}, CheckSettings: func(_, _ string) error { return nil }}
	for _, dir := range []string{"/etc/curve", "/var/lib", "/run", "/d1", "/d2"} {
		must(s.t, os.MkdirAll(root+dir, 0o755))
	}
	b.write(gatewayFile, "# mine\ndata_dir: /srv/volumes\ncontrol: "+b.control+"\n")
	b.units[gatewayUnit] = func() {}
	s.t.Cleanup(func() {
		for _, stop := range b.units {
			stop()
		}
		dir.Close()
	})
	s.boxes = append(s.boxes, b)
	return b
}

func (b *box) Start(ctx context.Context, unit string) error {
	_ = b.Stop(ctx, unit)
	b.started = append(b.started, unit)
	state, err := b.read()
	must(b.t, err)
	b.units[unit] = func() {}
	for _, s := range slices.Concat(state.mds, state.chunkservers) {
		if s.unit() == unit {
			b.units[unit] = b.serve(s)
		}
	}
	if b.failing != "" && strings.Contains(unit, b.failing) {
		b.failing = ""
		return errPlanted
	}
	return nil
}

func (b *box) Stop(_ context.Context, unit string) error {
	if stop := b.units[unit]; stop != nil {
		stop()
		delete(b.units, unit)
	}
	return nil
}

func (b *box) PID(_ context.Context, unit string) int {
	if b.units[unit] == nil {
		return 0
	}
	return os.Getpid()
}

func (b *box) Enable(context.Context, string) error                { return nil }
func (b *box) Reload(ctx context.Context, unit string) error       { return b.Start(ctx, unit) }
func (b *box) RestartLater(ctx context.Context, unit string) error { return b.Start(ctx, unit) }
func (b *box) Owner() (uid, gid int, err error)                    { return os.Getuid(), os.Getgid(), nil }

// serve runs a server with the certificates that its settings name. Its ID is in its data directory.
func (b *box) serve(s server) (stop func()) {
	site, role := b.site, pki.Role(s.command())
	links, err := pki.OpenLinks(s.TLSDir, pki.ModeRequire, pki.Config{}.Options(role, slog.New(slog.DiscardHandler)))
	must(b.t, err)
	site.mu.Lock()
	defer site.mu.Unlock()
	var id uint32
	stored, _ := os.ReadFile(s.DataDir + "/id")
	if _, err := fmt.Sscan(string(stored), &id); err != nil {
		site.lastID++
		id = site.lastID
		must(b.t, os.WriteFile(s.DataDir+"/id", fmt.Append(nil, id), 0o600))
		if !s.isMDS() {
			site.servers = append(site.servers, &backend.ServerInfo{ID: backend.ServerID(id), State: backend.ServerOnline, FreeBytes: 100 << 30})
		} else {
			site.members = append(site.members, &pb.Member{Id: id, Address: s.Listen, Voter: true})
			if len(s.Join) == 0 {
				site.members = site.members[len(site.members)-1:] // it founds a new group
			}
		}
	}
	service := grpc.NewServer(grpc.UnaryInterceptor(func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (reply any, err error) {
		site.edit(func() { reply, err = handle(ctx, req) })
		return reply, pb.ToStatus(err)
	}))
	var serving sync.WaitGroup
	listen := func(address string, secure func(net.Listener) net.Listener) {
		on, err := net.Listen("tcp", address)
		// A child that a parallel test is starting has the listeners of the plan for a moment.
		for end := time.Now().Add(time.Minute); err != nil && time.Now().Before(end); on, err = net.Listen("tcp", address) {
			time.Sleep(time.Millisecond)
		}
		must(b.t, err)
		serving.Go(func() { _ = service.Serve(secure(on)) })
	}
	if s.isMDS() {
		pb.RegisterMembersServer(service, oneMDS{site: site, id: id})
		pb.RegisterTopologyServer(service, site)
		pb.RegisterMetaServer(service, site)
		pb.RegisterPoolsServer(service, site)
		healthpb.RegisterHealthServer(service, health.NewServer())
		listen(s.Listen, func(on net.Listener) net.Listener {
			return links.ListenAsMDS(on, func(context.Context, string, [sha256.Size]byte) error { return nil })
		})
		following, unfollow := context.WithCancel(b.t.Context())
		serving.Go(func() { links.Follow(following, func() []string { return nil }) })
		return func() { unfollow(); service.Stop(); serving.Wait() }
	}
	c := site.server(id)
	c.Pool.Name = s.Pool
	c.Address, c.PeerAddress, c.Zone, c.Machine, c.PID, c.Silent = s.Listen, s.PeerListen, s.Zone, s.Machine, os.Getpid(), false
	for _, address := range []string{s.Listen, s.PeerListen} {
		listen(address, func(on net.Listener) net.Listener { return links.Listen(on, pki.Members...) })
	}
	return func() {
		service.Stop()
		serving.Wait()
		site.edit(func() { c.Silent = true })
	}
}

// runGateway runs a real gateway with volumes in memory on the machine's control socket.
func (b *box) runGateway() {
	ready, ended := make(chan struct{}), make(chan error, 1)
	go func() {
		ended <- daemon.RunGateway(b.t.Context(), daemon.GatewayConfig{
			Config:  daemon.Config{Log: slog.New(slog.DiscardHandler), Ready: func([]daemon.Listener) { close(ready) }},
			Control: b.control, Store: store.Config{Memory: true},
		})
	}()
	select {
	case <-ready:
		b.t.Cleanup(func() { <-ended })
	case err := <-ended:
		b.t.Fatal(err)
	}
}

// setUp plans init on the first machine of a site, and join on the others.
func (b *box) setUp() (*Plan, error) {
	if first := b.site.boxes[0]; b != first {
		return b.Join(b.t.Context(), first.invitation(), b.request)
	}
	return b.Init(b.t.Context(), b.request)
}

func (b *box) invitation() pki.Invitation {
	b.t.Helper()
	token, err := b.Invite(b.t.Context(), time.Hour)
	must(b.t, err)
	invitation, err := pki.ParseInvitation(token)
	must(b.t, err)
	return invitation
}

func (b *box) run(plan *Plan, err error) error {
	if err != nil {
		return err
	}
	defer plan.Close()
	return plan.Run(b.t.Context())
}

func (b *box) leave() error { return b.run(b.Leave(b.t.Context(), false)) }

func (b *box) write(path, text string) {
	b.t.Helper()
	must(b.t, os.MkdirAll(filepath.Dir(b.path(path)), 0o755))
	must(b.t, os.WriteFile(b.path(path), []byte(text), 0o644))
}

// chunkserver returns the settings of the chunkserver of the first disk.
func (b *box) chunkserver() server {
	state, err := b.read()
	must(b.t, err)
	return state.chunkservers[0]
}

// picture has the machine's settings, the names of its other files, its running units and its places in the cluster.
func (b *box) picture() string {
	var lines []string
	must(b.t, filepath.WalkDir(b.Root, func(path string, _ fs.DirEntry, err error) error {
		if strings.HasPrefix(path, b.path(tlsDir+"/admin-")) || strings.HasPrefix(path, b.path(tlsDir+"/clients")) {
			return err // beside the authority's key, any command may issue its own certificate
		}
		lines = append(lines, path)
		if filepath.Ext(path) == ".yaml" {
			text, _ := os.ReadFile(path)
			lines = append(lines, string(text))
		} else if path == b.path("/run") {
			return fs.SkipDir
		}
		return err
	}))
	for unit := range b.units {
		lines = append(lines, unit)
	}
	if mds, chunkservers := b.site.listed(b); b != b.site.boxes[0] { // without the first, there is no cluster to ask
		lines = append(lines, fmt.Sprint("listed: ", mds, chunkservers))
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

func (b *box) wantPicture(when, want string) {
	b.t.Helper()
	if got := b.picture(); got != want {
		b.t.Fatalf("%s, the machine has\n%s\nand not\n%s", when, got, want)
	}
}

// refuses checks that a command fails with an error that has these words, and changes nothing.
func (b *box) refuses(kind error, words string, command func() error) {
	b.t.Helper()
	before := b.picture()
	if err := command(); !errors.Is(err, kind) || !strings.Contains(err.Error(), words) {
		b.t.Fatalf("got %v, want %q with %q", err, kind, words)
	}
	b.wantPicture("after a refusal with "+words, before)
}
