package member

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/doctor"
)

func TestFailedSetUpLeavesMachineAndClusterAsTheyWere(t *testing.T) {
	s := newSite(t)
	for _, b := range []*box{s.newBox(), s.newBox()} {
		b.request.Disks = append(b.request.Disks, b.path("/d2"))
		for _, unit := range []string{mdsUnit, gatewayUnit, "d2.service"} {
			b.failing = unit
			b.refuses(errPlanted, "", func() error { return b.run(b.setUp()) })
		}
		must(t, b.run(b.setUp()))
		if mds, chunkservers := s.listed(b); mds != 1 || chunkservers != 2 {
			t.Errorf("the cluster has %d MDS and %d chunkservers of the machine", mds, chunkservers)
		}
	}
}

func TestRepeatedSetUpOnlyStartsWhatHasStopped(t *testing.T) {
	_, boxes := newCluster(t, 2)
	for _, b := range boxes {
		before, disk := b.picture(), b.chunkserver().unit()
		for _, stopped := range [][]string{nil, {disk}} {
			for _, unit := range stopped {
				must(t, b.Stop(t.Context(), unit))
			}
			b.started = nil
			must(t, b.run(b.setUp()))
			b.wantPicture("after a repetition", before)
			// The gateway here is a fake, which cannot say that it serves the cluster already.
			if started := slices.DeleteFunc(b.started, func(unit string) bool { return unit == gatewayUnit }); !slices.Equal(started, stopped) {
				t.Errorf("it has started %q, want %q", started, stopped)
			}
		}
	}
}

func TestDryRunChangesAndReservesNothing(t *testing.T) {
	s, _ := newCluster(t, 1)
	b := s.newBox()
	b.request.DryRun = true
	before := b.picture()
	plan, err := b.setUp()
	must(t, err)
	defer plan.Close()
	b.wantPicture("after a dry run", before)
	s.edit(func() {
		if steps := strings.Join(plan.Steps(), "\n"); s.seats.Data != nil || !strings.Contains(steps, "start the MDS") {
			t.Errorf("it has reserved %q for\n%s", s.seats.Data, steps)
		}
	})
}

func TestOfMachinesThatJoinAtOnceOnlyTwoGetAnMDSAndItsKey(t *testing.T) {
	s, _ := newCluster(t, 1)
	var plans []*Plan
	for i := range 4 {
		b := s.newBox()
		b.request.Disks, b.request.NoMDS = nil, i == 0
		plan, err := b.setUp() // each sees a single MDS
		must(t, err)
		plans = append(plans, plan)
	}
	for i, b := range s.boxes[1:] {
		must(t, b.run(plans[i], nil))
		if mds, _ := s.listed(b); mds != []int{0, 1, 1, 0}[i] || b.signs() != (mds == 1) {
			t.Errorf("machine %d has %d MDS; it has the authority's key: %v", i+2, mds, b.signs())
		}
	}
}

func TestSetUpRefusesWhatIsInItsWay(t *testing.T) {
	b := newSite(t).newBox()
	setUp := func() error { return b.run(b.setUp()) }
	for file, words := range map[string]string{mdsDir + "/meta.db": "earlier cluster", "/d1/curve-nbd/chunk": "earlier cluster", tlsDir + "/ca-cert.pem": "another authority"} {
		b.write(file, "precious")
		b.refuses(plain.ErrUsage, words, setUp)
		must(t, os.Remove(b.path(file)))
	}
	b.write("/file", "")
	b.write("/with space/file", "")
	for disk, words := range map[string]string{"/missing": "mount the disk", "/file": "no directory", "/with space": "letters, digits"} {
		b.request.Disks = []string{b.path(disk)}
		b.refuses(plain.ErrUsage, words, setUp)
	}
	b.request.Disks, b.request.Zone = nil, "a\nb"
	b.refuses(plain.ErrUsage, "--zone", setUp)
	b.request.Zone = ""
	b.write(gatewayFile, "tls: off\ncontrol: "+b.control+"\n")
	b.refuses(plain.ErrUsage, "sets tls", setUp)
}

func TestMemberKeepsItsClusterAndItsAddress(t *testing.T) {
	s, boxes := newCluster(t, 2)
	b, stranger := boxes[1], (&testSite{t: t, subnet: s.subnet + "1"}).newBox()
	must(t, stranger.run(stranger.setUp()))
	b.refuses(backend.ErrExists, "cluster leave", func() error { return b.run(b.Init(t.Context(), b.request)) })
	b.refuses(backend.ErrExists, "another cluster", func() error { return b.run(b.Join(t.Context(), stranger.invitation(), b.request)) })
	b.refuses(plain.ErrUsage, "--address", func() error {
		return b.run(b.Join(t.Context(), boxes[0].invitation(), Request{Address: s.subnet + "9"}))
	})
}

func TestReinstalledMachineMustFirstHaveItsOldMDSRemoved(t *testing.T) {
	s, boxes := newCluster(t, 3)
	must(t, boxes[2].Stop(t.Context(), mdsUnit))
	b := s.newBox()
	b.request.Address = boxes[2].request.Address
	b.refuses(backend.ErrExists, "cluster remove-machine", func() error { return b.run(b.setUp()) })
}

func TestJoinRefusesWhileAServerCannotBeReached(t *testing.T) {
	s, boxes := newCluster(t, 1)
	must(t, boxes[0].Stop(t.Context(), boxes[0].chunkserver().unit()))
	s.edit(func() { s.servers[0].Silent = false }) // the MDS hears it, as behind a firewall
	b := s.newBox()
	b.refuses(plain.ErrUsage, "cannot reach", func() error { return b.run(b.setUp()) })
}

func TestAddedDiskTakesNoPortOfAStoppedServer(t *testing.T) {
	s, boxes := newCluster(t, 1)
	b, old := boxes[0], boxes[0].chunkserver()
	must(t, b.Stop(t.Context(), old.unit()))
	must(t, os.Symlink("d2", b.path("/link")))
	must(t, b.run(b.AddDisks(t.Context(), []string{b.path("/d2"), b.path("/link")}, "")))
	s.edit(func() {
		added := s.servers[len(s.servers)-1]
		ports := slices.Compact(slices.Sorted(slices.Values([]string{old.Listen, old.PeerListen, added.Address, added.PeerAddress})))
		if len(s.servers) != 2 || len(ports) != 4 || added.Machine != b.request.Machine {
			t.Errorf("%d chunkservers, of which the new one is %+v beside %+v", len(s.servers), added, old)
		}
	})
}

func TestNewDiskInThePlaceOfADeadOneRetiresIt(t *testing.T) {
	s, boxes := newCluster(t, 1)
	b, dead := boxes[0], boxes[0].chunkserver()
	failures := func() string {
		report, err := b.Examine(t.Context())
		must(t, err)
		return strings.Join(report.Of(doctor.Failed), "\n")
	}
	must(t, errors.Join(b.Stop(t.Context(), dead.unit()), os.RemoveAll(dead.DataDir)))
	if found := failures(); !strings.Contains(found, "cluster add-disk "+dead.disk()) || !strings.Contains(found, dead.unit()) {
		t.Errorf("doctor finds %q", found)
	}
	must(t, b.run(b.AddDisks(t.Context(), b.request.Disks, "")))
	if found := failures(); found != "" {
		t.Errorf("afterwards doctor finds %q", found)
	}
	s.edit(func() {
		if len(s.servers) != 2 || s.servers[0].State != backend.ServerRetired || s.servers[1].State != backend.ServerOnline {
			t.Errorf("the first of %d chunkservers is %s", len(s.servers), s.servers[0].State)
		}
	})
}

func TestCommandsForMembersChangeNoOtherMachine(t *testing.T) {
	b := newSite(t).newBox()
	b.refuses(backend.ErrNotFound, "cluster init", func() error { return b.run(b.AddDisks(t.Context(), b.request.Disks, "")) })
	b.refuses(backend.ErrNotFound, "cluster init", func() error { return b.run(b.RemoveDisk(t.Context(), b.request.Disks[0])) })
	b.refuses(backend.ErrNotFound, "cluster init", func() error { return b.run(b.Restart(t.Context())) })
	before := b.picture()
	must(t, b.leave())
	b.wantPicture("after leaving no cluster", before)
}

func TestOneCommandAtATimeChangesAMachine(t *testing.T) {
	m := Machine{Root: t.TempDir()}
	unlock, err := m.Lock()
	must(t, err)
	if _, err := m.Lock(); !errors.Is(err, backend.ErrBusy) {
		t.Errorf("a second lock: %v", err)
	}
	must(t, unlock())
	unlock, err = m.Lock()
	must(t, err)
	must(t, unlock())
}

func TestAddressMustBeOneThatOthersCanReach(t *testing.T) {
	for given, words := range map[string]string{"192.0.2.1:6700": "choose their ports", "127.0.0.1": "loopback", "[::1]": "loopback", "0.0.0.0": "cannot reach", "224.0.0.1": "cannot reach"} {
		if _, err := CheckAddress(t.Context(), given); !errors.Is(err, plain.ErrUsage) || !strings.Contains(err.Error(), words) {
			t.Errorf("%s: %v", given, err)
		}
	}
}

func TestEachServerGetsAPortForMetricsUnlessThatIsDeclined(t *testing.T) {
	s := newSite(t)
	for _, declined := range []bool{false, true, false} { // init, and two that join
		b := s.newBox()
		b.request.NoMetrics = declined
		must(t, b.run(b.setUp()))
		must(t, b.run(b.AddDisks(t.Context(), []string{b.path("/d2")}, "")))
		state, err := b.read()
		must(t, err)
		ports := map[string]bool{}
		for _, one := range slices.Concat(state.mds, state.chunkservers) {
			ports[one.HTTPListen] = true
			if strings.HasPrefix(one.HTTPListen, b.request.Address+":") == declined {
				t.Errorf("declined: %v, and %s serves metrics on %q", declined, one, one.HTTPListen)
			}
		}
		if !declined && len(ports) != 3 {
			t.Errorf("an MDS and two chunkservers serve metrics on %v", ports)
		}
		gateway, err := os.ReadFile(b.path(gatewayFile))
		must(t, err)
		if strings.Contains(string(gateway), "http_listen") == declined {
			t.Errorf("declined: %v, and the gateway has the settings\n%s", declined, gateway)
		}
	}
}
