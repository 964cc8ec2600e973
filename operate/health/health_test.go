package health

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/operate/roster"
	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/testkit"
)

var now = time.Date(2027, 1, 1, 12, 0, 0, 0, time.UTC)

var must = testkit.Must

func newStore(t *testing.T) backend.RecordStore {
	b, err := embedded.OpenMemory(embedded.Options{})
	must(t, err)
	t.Cleanup(func() { b.Close() })
	return b.Meta()
}

// threeMachines has mdsN, csN and a gateway on each machine nN.
func threeMachines(setup site.Setup) *Evidence {
	e := &Evidence{Records: Records{Servers: map[string]Server{}}}
	for i := 1; i <= 3; i++ {
		n := strconv.Itoa(i)
		at := site.Site{Machine: "n" + n, Setup: setup, Unit: "unit.service", Namespace: "ns", Dir: "/d1/data", Disk: "/d1", Device: "/dev/sdb", Serial: "S" + n}
		m, c := topology.MDS{ID: "mds" + n, Address: "h" + n + ":6700", State: "serving"}, topology.Chunkserver{ID: "cs" + n, Address: "h" + n + ":6710", State: "online", Copysets: 2}
		e.Cluster.MDS, e.Cluster.Chunkservers = append(e.Cluster.MDS, m), append(e.Cluster.Chunkservers, c)
		e.Records.Servers[m.ID], e.Records.Servers[c.ID] = Server{Role: "mds", Address: m.Address, Site: at}, Server{Role: "chunkserver", Address: c.Address, Site: at}
		e.Gateways = append(e.Gateways, roster.Gateway{Owner: "gw" + n, Host: "pod" + n, Site: at, State: roster.Online, OpenVolumes: 4, SeenAt: now.Format(time.RFC3339)})
	}
	return e
}

// lose stops servers, and adds the problems that package topology finds then.
func (e *Evidence) lose(ids ...string) *Evidence {
	for _, id := range ids {
		switch i := int(id[len(id)-1] - '1'); id[:2] {
		case "md":
			e.Cluster.MDS[i].State = down
			e.Cluster.Problems = append(e.Cluster.Problems, problem.New(problem.MDSDown, problem.MDS.Named(id), "down"))
		case "cs":
			e.Cluster.Chunkservers[i].State, e.Cluster.Chunkservers[i].Silent = "offline", true
			p := problem.New(problem.ChunkserverDown, problem.Chunkserver.Named(id), "down")
			p.Facts.Copysets = 2
			e.Cluster.Problems = append(e.Cluster.Problems, p)
		default:
			e.Gateways[i].State, e.Gateways[i].SeenAt = roster.Down, now.Add(-time.Minute).Format(time.RFC3339)
		}
	}
	return e
}

func (e *Evidence) edit(change func(*Server), ids ...string) *Evidence {
	for _, id := range ids {
		s := e.Records.Servers[id]
		change(&s)
		e.Records.Servers[id] = s
	}
	return e
}

func wantNames(t *testing.T, when string, all []problem.Problem, want string) {
	t.Helper()
	var names []string
	for _, p := range all {
		names = append(names, fmt.Sprint(p.Kind, " ", p.Subject.Name))
		if p.MutedUntil != "" {
			names[len(names)-1] += " (muted)"
		}
	}
	if got := strings.Join(names, ", "); got != want {
		t.Errorf("%s: got %q, want %q", when, got, want)
	}
}

func TestMachineIsDownOnlyIfNothingOnItIsHeard(t *testing.T) {
	for lost, want := range map[string]string{
		"":                 "",
		"cs2":              "chunkserver-down cs2",
		"gw2":              "gateway-down n2",
		"cs2 gw2":          "chunkserver-down cs2, gateway-down n2",
		"cs2 mds2":         "chunkserver-down cs2, mds-down mds2",
		"cs2 mds2 gw2":     "machine-down n2",
		"cs1 cs2 mds2 gw2": "chunkserver-down cs1, machine-down n2",
	} {
		wantNames(t, lost, threeMachines(site.Package).lose(strings.Fields(lost)...).Problems(now), want)
	}
	e := threeMachines(site.Package).lose("cs2", "mds2", "gw2", "gw3")
	if p := testkit.ExpectProblem(t, e.Problems(now), problem.MachineDown, "n2"); p.Facts != (problem.Facts{Copysets: 2, Volumes: 4, Servers: "mds2,cs2"}) {
		t.Errorf("facts %+v", p.Facts)
	}
	if p := testkit.ExpectProblem(t, e.Problems(now), problem.GatewayDown, "n3"); p.Facts.Volumes != 4 {
		t.Errorf("facts %+v", p.Facts)
	}

	e = threeMachines(site.Package).lose("cs2")
	e.Cluster.MDS, e.Gateways = nil, nil
	wantNames(t, "its only server", e.Problems(now), "chunkserver-down cs2")
	wantNames(t, "a playground", threeMachines(site.Playground).lose("cs2", "mds2", "gw2").Problems(now), "chunkserver-down cs2, mds-down mds2, gateway-down n2")
}

func TestMachineRunsWhileAGatewayOrAServerOfRelease3IsHeard(t *testing.T) {
	e := threeMachines(site.Package).lose("cs2", "mds2")
	if m := e.Machines(now)[1]; len(m.Running) != 1 || len(m.Gateways) != 1 {
		t.Errorf("with its gateway: %+v", m)
	}
	e.lose("gw2").Cluster.Chunkservers = append(e.Cluster.Chunkservers, topology.Chunkserver{ID: "cs4", Address: "h2:6712", State: "online"})
	if m := e.Machines(now)[1]; !slices.Equal(m.Running, []string{"cs4"}) || !slices.Equal(m.Chunkservers, []string{"cs2", "cs4"}) {
		t.Errorf("with a chunkserver without a site: %+v", m)
	}
	wantNames(t, "it is up", e.Problems(now), "chunkserver-down cs2, mds-down mds2, gateway-down n2")
}

func TestNewLeaderKnowsSinceWhenAServerIsDown(t *testing.T) {
	const since = "2027-01-01T11:00:00Z"
	e := threeMachines(site.Package).lose("cs2").edit(func(s *Server) { s.SilentSince = since }, "cs2")
	e.Cluster.Problems[0].Since = ""
	if p := testkit.ExpectProblem(t, e.Problems(now), problem.ChunkserverDown, "cs2"); p.Since != since {
		t.Errorf("since %q", p.Since)
	}
}

func TestSubjectsAreCalledAsPeopleTypeThem(t *testing.T) {
	copysets, disk := problem.Copysets.Named("3,7-9,…"), problem.Subject{Name: "cs2", Disk: "/d1"}
	for name, want := range map[string]bool{"3": true, "8": true, "3,7-9,…": true, "/d1/": true, "4": false, "10": false, "/d": false} {
		if got := isCalled(copysets, name) || isCalled(disk, name); got != want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestMachinesWithOneNameAreToldApartByAddress(t *testing.T) {
	e := threeMachines(site.Package).edit(func(s *Server) { s.Site.Machine = "clone" }, "mds1", "cs1", "mds2", "cs2").lose("cs2", "mds2")
	e.Gateways = nil
	all := e.Problems(now)
	wantNames(t, "one of both", all, "machine-down clone")
	if all[0].Facts.Servers != "mds2,cs2" || len(e.Machines(now)) != 3 {
		t.Errorf("%#v among %d machines", all[0], len(e.Machines(now)))
	}
}

func TestServerIsShownWithItsSiteUnlessItsAddressHasChanged(t *testing.T) {
	e := threeMachines(site.Package).lose("cs1", "cs2").edit(func(s *Server) { s.Address = "old:1" }, "cs1")
	s := e.Status(now)
	want := problem.Subject{Type: problem.Chunkserver, Name: "cs2", Machine: "n2", Disk: "/d1", Device: "/dev/sdb", Serial: "S2"}
	if s.Problems[0].Subject.Where() != "" || s.Problems[1].Subject != want || s.Chunkservers[0].Host != "" || s.Chunkservers[1].Serial != "S2" || s.MDS[2].Host != "n3" {
		t.Errorf("%#v", s)
	}
	if e.Cluster.Chunkservers[1].Host != "" || e.Cluster.Problems[1].Subject.Disk != "" {
		t.Error("the evidence, which viewers share, has changed")
	}
}

func TestLateChunkserverCountsOnlyIfClientsNeedIt(t *testing.T) {
	e := threeMachines(site.ByHand)
	servers := e.Cluster.Chunkservers
	for i := range servers {
		servers[i].Late = true
	}
	servers[1].Copysets, servers[2].MaintainedUntil = 0, "later"
	testkit.ExpectProblem(t, e.Problems(now), problem.ChunkserverLate, "cs1")
	wantNames(t, "three are late", e.Problems(now), "chunkserver-late cs1")
}

func TestStorageIsFullFrom95Percent(t *testing.T) {
	used := func(bytes int64) []problem.Problem {
		return StorageFull(problem.WholeCluster(), topology.Capacity{UsableBytes: 100, UsedBytes: bytes})
	}
	if p := testkit.ExpectProblem(t, used(96), problem.StorageFull, "cluster"); p.Facts.UsedPercent != 96 {
		t.Errorf("facts %+v", p.Facts)
	}
	wantNames(t, "94 %, or unknown", append(used(94), StorageFull(problem.WholeCluster(), topology.Capacity{UsedBytes: 1})...), "")
}

func TestExpiredCertificatesAreNamed(t *testing.T) {
	e := threeMachines(site.ByHand).
		edit(func(s *Server) { s.Certificate = &x509.Certificate{NotAfter: now.Add(-time.Second)} }, "cs2", "cs3").
		edit(func(s *Server) { s.Certificate = &x509.Certificate{NotAfter: now.AddDate(0, 2, 0)} }, "cs1")
	e.Cluster.Chunkservers[2].State = string(backend.ServerRetired)
	wantNames(t, "cs3 is retired", e.Problems(now), "certificate-expired cs2")
}

func TestMDSWithAnOlderAuthorityThanTheChunkserversIsFound(t *testing.T) {
	signed := func(age time.Duration) func(*Server) {
		issuer := pkix.Name{CommonName: "curve-nbd c1 " + strconv.FormatInt(now.Add(-age).UnixNano(), 36)}
		return func(s *Server) { s.Certificate = &x509.Certificate{Issuer: issuer, NotAfter: now.AddDate(1, 0, 0)} }
	}
	e := threeMachines(site.ByHand).edit(signed(time.Hour), "mds1")
	for _, age := range []time.Duration{time.Second, time.Hour, 2 * time.Hour} {
		wantNames(t, age.String(), e.edit(signed(age), "cs1").Problems(now), "")
	}
	testkit.ExpectProblem(t, e.edit(signed(2*time.Minute), "cs1").Problems(now), problem.AuthorityOutdated, "cluster")
}

func TestServerThatIsLockedOutIsNotCalledDown(t *testing.T) {
	e := threeMachines(site.Package).lose("cs1", "mds2", "cs3").edit(func(s *Server) {
		s.Certificate, s.Refusal = &x509.Certificate{NotAfter: now.AddDate(1, 0, 0)}, "is revoked"
	}, "cs1", "mds2", "cs2")
	all := e.Problems(now)
	wantNames(t, "two are refused", all, "certificate-refused cs1, certificate-refused mds2, chunkserver-down cs3")
	for id, role := range map[string]string{"cs1": "chunkserver", "mds2": "mds"} {
		if p := testkit.ExpectProblem(t, all, problem.CertificateRefused, id); !strings.Contains(p.Do, "`curve-nbd token create --role "+role+"`") {
			t.Errorf("%s: %s", id, p.Do)
		}
	}
}

func TestReportsOfOtherGateways(t *testing.T) {
	slow := &pb.Load{SlowestSeconds: 60}
	volumes := []*pb.LoadReport_Volume{{Name: []byte("slow"), Load: slow}, {Name: []byte("limited"), Load: slow, Throttled: true}, {Name: []byte("idle")}}
	failing := problem.New(problem.BackupFailing, problem.Volume.Named("pg"), "fails")
	for name, c := range map[string]struct {
		report *pb.LoadReport
		want   string
	}{
		"it finds no problem":  {&pb.LoadReport{Volumes: volumes, ProblemList: []byte("[]")}, ""},
		"it repeats a problem": {&pb.LoadReport{ProblemList: problem.ListOf(failing).Encode()}, ""},
		"its list is damaged":  {&pb.LoadReport{ProblemList: []byte("[")}, ", unclassified n2"},
		"it has stopped since": {&pb.LoadReport{Owner: []byte("gw3"), Volumes: volumes}, ""},
	} {
		e := threeMachines(site.ByHand)
		e.Own, e.Reports, e.Gateways[2].State, c.report.Host = []problem.Problem{failing}, []*pb.LoadReport{c.report}, roster.Stopped, []byte("n2")
		wantNames(t, name, e.Problems(now), "backup-failing pg"+c.want)
	}
	testkit.ExpectProblem(t, reported(&pb.LoadReport{Host: []byte("n2"), ProblemList: []byte("[")}), problem.Unclassified, "n2")
	stalls := problem.ListOf(failing, problem.New(problem.VolumeStalled, problem.Volume.Named("slow"), "stalls"))
	if got := StalledVolumes(&pb.LoadReport{ProblemList: stalls.Encode()}); !slices.Equal(got, []string{"slow"}) {
		t.Errorf("stalled: %q", got)
	}
}

func TestCollectorSendsEachSeriesOnce(t *testing.T) {
	full := problem.New(problem.DiskFull, problem.Subject{Name: "cs1", Machine: "n\xff", Disk: "/d1"}, "full")
	muted := problem.New(problem.NoMDS, problem.WholeCluster(), "away")
	muted.MutedUntil = "later"
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(Collector(func() []problem.Problem { return []problem.Problem{full, muted, full} }))
	families, err := registry.Gather()
	must(t, err)
	var got []string
	for _, m := range families[0].Metric {
		series := fmt.Sprint(families[0].GetName(), " ", m.Gauge.GetValue())
		for _, l := range m.Label {
			series += " " + l.GetName() + "=" + l.GetValue()
		}
		got = append(got, series)
	}
	if !slices.Equal(got, []string{
		"curve_problem 1 disk= kind=no-mds machine= muted=true severity=outage subject=cluster",
		"curve_problem 1 disk=/d1 kind=disk-full machine=n? muted=false severity=degraded subject=cs1",
	}) {
		t.Errorf("got %q", got)
	}
}

func TestOfMachinesWithOneNameTheRemedyGivesTheAddress(t *testing.T) {
	e := threeMachines(site.Package).edit(func(s *Server) { s.Site.Machine = "localhost" }, "mds1", "cs1", "mds2", "cs2").lose("mds2", "cs2")
	e.Gateways = nil
	if p := testkit.ExpectProblem(t, e.Problems(now), problem.MachineDown, "localhost"); !strings.Contains(p.Do, "remove-machine h2") {
		t.Errorf("the remedy is %q", p.Do)
	}
}
