package replicated_test

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/replicated"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/storage/storekey"
	"github.com/opencurve/curve-nbd/testkit/poll"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// one is an MDS of a group, in this process.
type one struct {
	t       testing.TB
	dir     string
	address string
	fs      disk.FS
	opts    func(*replicated.Options)
	ttl     time.Duration // of leases
	survey  func(context.Context, backend.ServerID) (backend.Report, error)

	keys *storekey.Ring // nil for an MDS of 0.5.0

	member *replicated.Member
	terms  *mds.Terms
	server *mds.Server
	served chan error

	mu     sync.Mutex
	db     store.Store // of the current term
	failed error
}

func testLog(t testing.TB) *slog.Logger {
	if os.Getenv("CURVE_TEST_LOG") == "" {
		return slog.New(slog.DiscardHandler)
	}
	return slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelDebug}))
}

// start runs an MDS in o.dir, at o.address if it has one.
func (o *one) start(join ...string) error {
	listen := o.address
	if listen == "" {
		listen = "127.0.0.1:0"
	}
	on, err := virtual.Listen(listen)
	if err != nil {
		return err
	}
	o.address = on.Addr().String()
	links, rest := replicated.Split(on)
	log := testLog(o.t).With("mds", o.address)
	opened := make(chan struct{})
	defer close(opened)
	var member *replicated.Member
	secrets := mds.SecretOptions{Keys: o.keys, Share: func(ctx context.Context) error {
		<-opened
		return member.ShareKeys(ctx)
	}}
	o.terms = &mds.Terms{Open: func(db store.Store) (*mds.MDS, error) {
		o.mu.Lock()
		o.db = db
		o.mu.Unlock()
		return mds.New(db, mds.Options{LeaseTTL: o.ttl, Log: log, Cluster: &cluster.Options{}, Survey: o.survey, Secrets: secrets})
	}}
	opts := replicated.Options{
		Address: o.address, Links: links, Dial: virtual.Dial, Join: join, Begin: o.terms.Begin, FS: o.fs, Logger: log, Keys: o.keys,
		Failed: func(err error) {
			o.mu.Lock()
			defer o.mu.Unlock()
			o.failed = err
		},
	}
	if o.opts != nil {
		o.opts(&opts)
	}
	if o.member, err = replicated.Open(o.t.Context(), o.dir, opts); err != nil {
		return errors.Join(err, rest.Close())
	}
	member = o.member
	o.terms.Await = o.member.Await
	o.server = mds.NewServer(o.member.Cluster(), o.terms.Current)
	pb.RegisterMembersServer(o.server, o.member.Service())
	o.served = make(chan error, 1)
	server, served := o.server, o.served
	go func() { served <- server.Serve(rest) }()
	return nil
}

// stop ends it as a crash would, as far as the others can tell.
func (o *one) stop() {
	o.t.Helper()
	if o.member == nil {
		return
	}
	now, cancel := context.WithCancel(context.Background())
	cancel()
	o.server.Shutdown(now)
	<-o.served
	if err := o.member.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
		o.t.Errorf("close the MDS at %s: %v", o.address, err)
	}
	o.member = nil
}

func (o *one) leads() bool {
	now, cancel := context.WithCancel(context.Background())
	cancel()
	return o.member != nil && o.member.Await(now) == nil
}

// store returns the Store of the current term, once there is one.
func (o *one) store() store.Store {
	o.t.Helper()
	eventually(o.t, "the MDS leads", o.leads)
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.db
}

var eventually = poll.Wait{Limit: 2 * time.Minute, Every: 5 * time.Millisecond}.Until

// copyOfDir returns a copy of its directory. It does not run.
func (o *one) copyOfDir() string {
	o.t.Helper()
	dir := filepath.Join(o.t.TempDir(), "copy")
	if err := os.CopyFS(dir, os.DirFS(o.dir)); err != nil {
		o.t.Fatal(err)
	}
	return dir
}

func newOne(t testing.TB) *one {
	o := &one{t: t, dir: t.TempDir(), fs: disk.OS()}
	t.Cleanup(o.stop)
	return o
}

func startOne(t testing.TB, join ...string) *one {
	t.Helper()
	o := newOne(t)
	if err := o.start(join...); err != nil {
		t.Fatal(err)
	}
	return o
}

// group is several MDS.
type group []*one

// startGroup returns n MDS that all have a vote.
func startGroup(t testing.TB, n int) group {
	t.Helper()
	g := group{startOne(t)}
	g[0].store()
	for len(g) < n {
		g = append(g, startOne(t, g[0].address))
	}
	for _, o := range g { // who has just got a vote may not know the others yet
		eventually(t, "all have a vote, and know it", func() bool { return o.voters() == n })
	}
	return g
}

func (o *one) who() *pb.MemberList {
	who, err := o.member.Service().Who(o.t.Context(), nil)
	if err != nil {
		o.t.Fatal(err)
	}
	return who
}

func (o *one) voters() (n int) {
	for _, m := range o.who().GetMembers() {
		if m.GetVoter() {
			n++
		}
	}
	return n
}

// leader waits until one of those that run leads.
func (g group) leader() *one {
	g[0].t.Helper()
	var found *one
	eventually(g[0].t, "somebody leads", func() bool {
		for _, o := range g {
			if o.leads() {
				found = o
				return true
			}
		}
		return false
	})
	return found
}

func (g group) others(o *one) (others group) {
	for _, other := range g {
		if other != o {
			others = append(others, other)
		}
	}
	return others
}

func put(ctx context.Context, db store.Store, key, value string) error {
	return db.Update(ctx, func(tx store.Txn) error { return tx.Put([]byte(key), []byte(value)) })
}

func get(t testing.TB, db store.Store, key string) (value string) {
	t.Helper()
	err := db.View(t.Context(), func(tx store.Txn) error {
		b, err := tx.Get([]byte(key))
		value = string(b)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return value
}

// openAlone opens the file of a member that does not run.
func (o *one) openAlone() *store.State {
	o.t.Helper()
	s, err := store.OpenState(filepath.Join(o.dir, replicated.FileName))
	if err != nil {
		o.t.Fatal(err)
	}
	return s
}

func (o *one) pulled() bool { return o.member.Pulls() > 0 }

// currentMDS returns that of the current term.
func (o *one) currentMDS() *mds.MDS {
	o.t.Helper()
	o.store()
	m, err := o.terms.Current(o.t.Context())
	if err != nil {
		o.t.Fatal(err)
	}
	return m
}

// withCopyset returns the current MDS, with a chunkserver and a copyset, as chunks need them.
func (o *one) withCopyset() *mds.MDS {
	o.t.Helper()
	m := o.currentMDS()
	if _, err := m.Register(o.t.Context(), backend.ServerInfo{UUID: "u", Address: "h:1", PeerAddress: "h:2"}); err != nil {
		o.t.Fatal(err)
	}
	if err := m.CreateCopysets(o.t.Context(), 1, 1); err != nil {
		o.t.Fatal(err)
	}
	return m
}
