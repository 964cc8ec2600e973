package gatewayname

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/roster"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/testkit"
)

var must = testkit.Must

// site has the real records and the real roster. All its machines have one host name and one path for the socket.
type site struct {
	t       *testing.T
	records backend.RecordStore
	roster  pb.RosterServer
	control string
}

func inSite(t *testing.T, test func(*site)) {
	synctest.Test(t, func(t *testing.T) {
		store, err := embedded.OpenMemory(embedded.Options{})
		must(t, err)
		t.Cleanup(func() { store.Close() })
		test(&site{t: t, records: store.Meta(), roster: roster.NewService(), control: filepath.Join(t.TempDir(), "run", "control.sock")})
	})
}

type machine struct {
	*site
	host, address, disk, run, boot string
	booted                         time.Time
	name                           *Name
	// waited is how long the last start took. twin has the result of Watch.
	waited time.Duration
	twin   chan error
	kill   func()
	// listLate is how long after a start the MDS does not list the gateways.
	listLate time.Duration
	// unheard, while it is locked, keeps the announcements back.
	unheard sync.Mutex
}

func (s *site) machine(address string) *machine {
	m := &machine{site: s, host: "localhost", address: address, disk: s.t.TempDir()}
	m.reboot()
	return m
}

func (m *machine) reboot() {
	m.run, m.booted = m.t.TempDir(), time.Now()
	m.boot = m.run
	time.Sleep(20 * time.Second)
}

// clone is another machine with a copy of the disk.
func (m *machine) clone(address string) *machine {
	c := m.machine(address)
	must(m.t, os.CopyFS(c.disk, os.DirFS(m.disk)))
	return c
}

func (m *machine) start(succeeds bool) string {
	m.t.Helper()
	run := filepath.Dir(m.control)
	os.Remove(run)
	must(m.t, os.Symlink(m.run, run))
	began := time.Now()
	name, err := Choose(m.t.Context(), Options{
		Host: m.host, Control: m.control, Dir: m.disk, Succeeds: succeeds, Log: slog.New(slog.DiscardHandler), kernel: &kernel{m.boot, time.Since(m.booted)},
		Cluster: &Cluster{Records: m.records, Address: m.address, Gateways: func(ctx context.Context) ([]roster.Gateway, error) {
			if time.Since(began) < m.listLate {
				return nil, backend.ErrUnreachable
			}
			return roster.Known(ctx, m.roster), nil
		}},
	})
	must(m.t, err)
	m.name, m.waited = name, time.Since(began)
	m.announce(name.Owner)
	ctx, cancel := context.WithCancel(m.t.Context())
	started, silence, twin := time.Now(), m.kill, make(chan error, 1)
	go func() { twin <- name.Watch(ctx, started) }()
	m.twin, m.kill = twin, func() { silence(); cancel(); name.Close() }
	time.Sleep(1200 * time.Millisecond)
	return name.Owner
}

// announce is all that a gateway of release 3 does.
func (m *machine) announce(owner string) {
	ctx, cancel := context.WithCancel(m.t.Context())
	started := time.Now()
	go func() {
		for range waits.NowAndTicks(ctx, roster.Every) {
			if m.unheard.TryLock() {
				m.roster.Announce(ctx, &pb.Announcement{Owner: []byte(owner), StartedAtNs: started.UnixNano()})
				m.unheard.Unlock()
			}
		}
	}()
	m.kill = cancel
	synctest.Wait()
}

func (m *machine) wantAtOnce(name string, succeeds bool, after string) {
	m.t.Helper()
	if got := m.start(succeeds); got != name || m.waited != 0 {
		m.t.Errorf("after %s, it is %q after %v, want %q at once", after, got, m.waited, name)
	}
}

func TestAGatewayKeepsItsNameAndGetsItAtOnce(t *testing.T) {
	inSite(t, func(s *site) {
		first, second := s.machine("10.0.0.1"), s.machine("10.0.0.2")
		names := map[*machine]string{first: first.start(false), second: second.start(false)}
		if names[first] != "gateway localhost "+s.control || names[second] == names[first] || first.name.Machine == second.name.Machine {
			t.Errorf("the names are %q and %q", names[first], names[second])
		}
		for m, name := range names {
			machine := m.name.Machine
			m.kill()
			m.wantAtOnce(name, true, "a crash")
			m.kill()
			m.run = t.TempDir()
			m.wantAtOnce(name, false, "a restart of its container")
			m.kill()
			m.reboot()
			m.host, m.address = "renamed", m.address+"0"
			m.wantAtOnce(name, false, "a reboot with another host name and address")
			if m.name.Machine != machine {
				t.Errorf("its machine was %q, and is %q", machine, m.name.Machine)
			}
		}
	})
}

func TestASuccessorOfRelease3GetsItsNameAtOnceButNoOtherGatewayDoes(t *testing.T) {
	inSite(t, func(s *site) {
		old, name := s.machine("10.0.0.1"), "gateway localhost "+s.control
		old.announce(name)
		if other := s.machine("10.0.0.2"); other.start(false) == name {
			t.Error("another machine has its name")
		}
		old.kill()
		old.wantAtOnce(name, true, "an upgrade")
	})
}

func TestAReinstalledMachineHasItsNameAgain(t *testing.T) {
	inSite(t, func(s *site) {
		m := s.machine("10.0.0.1")
		name := m.start(false)
		m.kill()
		s.machine("10.0.0.1").wantAtOnce(name, false, "a reinstallation")
	})
}

// Behind NAT, clones have the same address too.
func TestClonesNeverRunUnderOneName(t *testing.T) {
	for _, address := range []string{"10.0.0.2", "10.0.0.1"} {
		for how, start := range map[string]func(original *machine) (clone *machine){
			"cloned while it runs": func(m *machine) *machine {
				c := m.clone(address)
				c.start(false)
				return c
			},
			"cloned while it runs, and the MDS is slow": func(m *machine) *machine {
				c := m.clone(address)
				c.listLate = 3 * time.Second
				c.start(false)
				return c
			},
			"copied under one kernel, with its /run": func(m *machine) *machine {
				c := m.clone(address)
				must(m.t, os.CopyFS(c.run, os.DirFS(m.run)))
				c.boot = m.boot
				c.start(true)
				return c
			},
			"in two containers with one directory": func(m *machine) *machine {
				c := m.machine(address)
				c.disk, c.boot = m.disk, m.boot
				c.start(false)
				return c
			},
			"in a second container, while the first one restarts": func(m *machine) *machine {
				c := m.machine(address)
				c.disk, c.boot = m.disk, m.boot
				m.kill()
				c.start(false)
				m.start(true)
				return c
			},
			"cloned while it is off, and the clone boots first": func(m *machine) *machine {
				m.kill()
				c := m.clone(address)
				c.start(false)
				m.reboot()
				m.start(false)
				return c
			},
			"cloned while no MDS hears it": func(m *machine) *machine {
				m.unheard.Lock()
				c := m.clone(address)
				c.start(false)
				m.unheard.Unlock()
				time.Sleep(time.Minute)
				if len(c.twin) > 0 || len(m.twin) == 0 || !errors.Is(<-m.twin, errNameTaken) {
					m.t.Fatal("exactly the one that has lost the name should end")
				}
				m.kill()
				m.start(true)
				return c
			},
		} {
			inSite(t, func(s *site) {
				original := s.machine("10.0.0.1")
				original.start(false)
				clone := start(original)
				time.Sleep(time.Minute)
				if clone.name.Owner == original.name.Owner || len(clone.twin)+len(original.twin) > 0 {
					t.Errorf("%s, at %s: they are %q and %q, and %d have ended", how, address, original.name.Owner, clone.name.Owner, len(clone.twin)+len(original.twin))
				}
			})
		}
	}
}

func TestRestoredMetadataEndNoGateway(t *testing.T) {
	inSite(t, func(s *site) {
		m := s.machine("10.0.0.1")
		m.start(false)
		for _, old := range []string{`{"format":1,"token":"unknown","address":"10.0.0.7"}`, ""} {
			now, err := s.records.Record(t.Context(), m.name.key())
			if old == "" {
				must(t, errors.Join(err, s.records.DeleteRecord(t.Context(), now.Key, now.Version)))
			} else {
				_, err = s.records.PutRecord(t.Context(), now.Key, []byte(old), now.Version)
				must(t, err)
			}
			time.Sleep(time.Minute)
			if len(m.twin) > 0 {
				t.Fatalf("with the record %q: %v", old, <-m.twin)
			}
		}
		_, err := s.records.Record(t.Context(), m.name.key())
		must(t, err)
	})
}

func FuzzState(f *testing.F) {
	f.Add(`{"format":1,"owner":"gateway n1 /run/c","machine":"n1","tokens":["a"]}`)
	f.Fuzz(func(t *testing.T, text string) {
		if s := decode(text); (s.Owner == "") != (s.Machine == "") || len(s.Owner) > 255 {
			t.Errorf("%+v", s)
		}
	})
}
