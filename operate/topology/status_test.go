package topology

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/problem"
)

// healthyFacts is a cluster of three with one copyset, led by cs2.
func healthyFacts() *facts {
	f := &facts{mds: []Server{{ID: "mds1", Address: "127.0.0.1:6700", PID: 100}}}
	replicas := map[backend.ServerID]backend.ReplicaStatus{}
	for id := range backend.ServerID(4) {
		if id == 0 {
			continue
		}
		port := 6700 + 10*int(id)
		s := Server{ID: id.Name(), Address: fmt.Sprint("127.0.0.1:", port), PeerAddress: fmt.Sprint("127.0.0.1:", port+1), PID: 200 + int(id)}
		f.chunkservers = append(f.chunkservers, s)
		f.servers = append(f.servers, backend.ServerInfo{
			ID: id, Address: s.Address, PeerAddress: s.PeerAddress, Zone: s.ID, PID: s.PID,
			State: backend.ServerOnline, UsedBytes: 4096 * int64(id), Copysets: 1,
		})
		replicas[id] = backend.ReplicaStatus{Copyset: 7, State: backend.ReplicaOK, Leader: 2, Term: 5, Committed: 30, Applied: 30}
	}
	f.servers[1].Leaders = 1
	f.copysets = []backend.CopysetInfo{{
		Copyset: backend.Copyset{ID: 7, Peers: []backend.ServerID{2, 3, 1}}, Leader: 2, Term: 5, Applied: 30, Chunks: 12, Replicas: replicas,
	}}
	return f
}

func TestClusterStatusFindsWhatIsWrong(t *testing.T) {
	for _, c := range []struct {
		name    string
		change  func(*facts)
		reasons []string // parts, in order
	}{
		{"healthy", func(*facts) {}, nil},
		{"leader killed just now", func(f *facts) { f.chunkservers[1].PID = 0 }, []string{"cs2 is down", "copyset 7 has no leader"}},
		{"follower killed just now", func(f *facts) { f.chunkservers[2].PID = 0 }, []string{"cs3 is down"}},
		{"an MDS runs, and the others have yet to take it in", func(f *facts) {
			f.members = []backend.MDSInfo{{ID: 1, Address: f.mds[0].Address, Alive: true, Voter: true, Leads: true}}
			f.mds = append(f.mds, Server{ID: "mds2", Address: "127.0.0.1:6702", PID: 101})
		}, []string{"mds2 has no vote yet"}},
		{"an MDS is lost", func(f *facts) {
			f.members = []backend.MDSInfo{
				{ID: 1, Address: f.mds[0].Address, Alive: true, Voter: true, Leads: true},
				{ID: 2, Address: "a:1", Voter: true, Since: time.Unix(1_700_000_000, 0)},
			}
		}, []string{"mds2 is down since 2023-11-14T22:13:20Z"}},
		{"recovered from one replica", func(f *facts) {
			r := f.copysets[0].Replicas[2]
			r.Voters = []backend.ServerID{2}
			f.copysets[0].Replicas[2] = r
			f.chunkservers[0].PID, f.chunkservers[2].PID = 0, 0
		}, []string{"cs1 is down", "cs3 is down", "copyset 7 has only one replica, on cs2"}},
		{"no leader", func(f *facts) { f.copysets[0].Leader = 0 }, []string{"copyset 7 has no leader"}},
		{"slow chunkserver", func(f *facts) { f.servers[0].State = backend.ServerUnstable }, []string{"cs1 is unstable"}},
		{"dead chunkserver", func(f *facts) { f.servers[0].State, f.servers[0].Silent = backend.ServerUnstable, true }, []string{"cs1 is down"}},
		{"too few machines", func(f *facts) { f.copysets, f.notes.Awaited = nil, "3 machines" }, []string{"the MDS waits for 3 machines"}},
		{"two of three silent", func(f *facts) {
			loseLeader(f)
			for _, i := range []int{0, 1} {
				f.servers[i].State, f.servers[i].Silent, f.servers[i].Since = backend.ServerOffline, true, time.Unix(1_700_000_000, 0)
			}
		}, []string{"cs1 is offline since 2023-11-14T22:13:20Z", "cs2 is offline", "copyset 7 has no leader and no majority: 1 of 3 replicas"}},
		{"retired and stopped", func(f *facts) {
			f.servers = append(f.servers, backend.ServerInfo{ID: 4, Address: "a:1", State: backend.ServerRetired, Silent: true})
			f.chunkservers = append(f.chunkservers, Server{ID: "cs4"})
		}, nil},
		{"forgotten and stopped", func(f *facts) { f.chunkservers = append(f.chunkservers, Server{ID: "cs4"}) }, nil},
		{"disk full", func(f *facts) { complain(f, 1, problem.DiskFull, "disk full") }, []string{"disk full"}},
		{"too full for new chunks", func(f *facts) {
			f.servers[0].UsedBytes, f.servers[0].FreeBytes, f.servers[0].ReserveBytes = 93<<30, 7<<30, 3<<30
		}, []string{"cs1 is 93 % full"}},
		{"writes wait for space", func(f *facts) {
			complain(f, 1, problem.DiskFull, "disk full")
			complain(f, 3, problem.DiskFull, "disk full")
			f.copysets[0].StalledGateway = "host7"
		}, []string{"cs1", "cs3", "copyset 7 has no majority with space"}},
		{"two replicas in one of two zones", func(f *facts) { f.servers[0].Zone = "cs2" }, nil},
		{"two replicas in one of three zones", func(f *facts) {
			f.servers[0].Zone = "cs2"
			f.servers = append(f.servers, backend.ServerInfo{ID: 4, Address: "127.0.0.1:6740", Zone: "back", State: backend.ServerOnline})
		}, []string{"copyset 7 has most replicas in zone cs2"}},
		{"silent since the MDS has started", func(f *facts) {
			f.servers[0].State, f.servers[0].Silent = backend.ServerOffline, true
			delete(f.copysets[0].Replicas, 1)
		}, []string{"cs1 is offline"}},
		{"damaged replica", func(f *facts) {
			r := f.copysets[0].Replicas[3]
			r.State = backend.ReplicaDamaged
			f.copysets[0].Replicas[3] = r
		}, []string{"copyset 7 on cs3 is damaged"}},
		{"follower gets no changes", func(f *facts) {
			r := f.copysets[0].Replicas[3]
			r.BehindSince = time.Unix(1_700_000_000, 0)
			f.copysets[0].Replicas[3] = r
		}, []string{"copyset 7 on cs3 lacks the latest changes since 2023-11-14T22:13:20Z"}},
		{"a lost replica still has a vote", func(f *facts) {
			r := f.copysets[0].Replicas[2]
			r.Voters = []backend.ServerID{2, 3, 9}
			f.copysets[0].Replicas[2] = r
		}, []string{"copyset 7 on cs1 is joining"}},
		{"restored metadata have given it another id", func(f *facts) {
			f.chunkservers[0].ID = "cs1001"
		}, nil},
		{"a replica moves", func(f *facts) {
			f.copysets[0].Peers[1], f.copysets[0].Leaving = 4, []backend.ServerID{3}
		}, nil},
		{"a replica moves, and another one is damaged", func(f *facts) {
			f.copysets[0].Peers[1], f.copysets[0].Leaving = 4, []backend.ServerID{3}
			r := f.copysets[0].Replicas[1]
			r.State = backend.ReplicaDamaged
			f.copysets[0].Replicas[1] = r
		}, []string{"copyset 7 on cs1 is damaged"}},
		{"gateway gets no answer", func(f *facts) {
			f.copysets[0].StalledGateway, f.copysets[0].StalledSince = "host7", time.Unix(1_700_000_000, 0)
		}, []string{"copyset 7 gives no answer to gateway host7 since 2023-11-14T22:13:20Z"}},
		{"gateway does not reach a chunkserver", func(f *facts) {
			f.servers[1].UnreachedBy, f.servers[1].UnreachedSince = "host7", time.Unix(1_700_000_000, 0)
		}, []string{"chunkserver cs2 gives no answer to gateway host7 since 2023-11-14T22:13:20Z"}},
		{"many copysets without a leader", func(f *facts) {
			f.copysets[0].Leader = 0
			for id := range backend.CopysetID(6) {
				c := f.copysets[0]
				c.ID = 8 + id
				f.copysets = append(f.copysets, c)
			}
			f.copysets[3].LeaderlessSince = time.Unix(1_700_000_000, 0)
		}, []string{"copysets 7, 8, 9, 10, 11 and 2 more have no leader since 2023-11-14T22:13:20Z"}},
		{"replica never heard of", func(f *facts) { delete(f.copysets[0].Replicas, 1) }, []string{"copyset 7 on cs1 is unknown"}},
		{"no copysets", func(f *facts) { f.copysets = nil }, []string{"no copysets"}},
		{"two of three set back to a backup", func(f *facts) { loseReplicas(f, 1, 2) }, []string{"copyset 7 has no leader and no majority: 1 of 3 replicas"}},
		{"one is lost while a former one still has a vote", func(f *facts) {
			loseReplicas(f, 1)
			r := f.copysets[0].Replicas[3]
			r.Voters = []backend.ServerID{1, 2, 3, 9}
			f.copysets[0].Replicas[3] = r
		}, []string{"copyset 7 has no leader and no majority: 2 of 4 replicas"}},
		{"MDS on an empty directory", func(f *facts) {
			f.servers, f.copysets = nil, nil
			f.unknownServers = map[backend.ServerID]*pb.ServerStatus{}
			for _, id := range []backend.ServerID{1, 2, 3} {
				f.unknownServers[id] = &pb.ServerStatus{Replicas: []*pb.ReplicaReport{{Copyset: 7}}}
			}
		}, []string{"the MDS does not know cs1, cs2, cs3, which have data"}},
		{"all down", func(f *facts) {
			f.err, f.servers, f.copysets = backend.ErrUnreachable, nil, nil
			f.mds[0].PID = 0
			for i := range f.chunkservers {
				f.chunkservers[i].PID = 0
			}
		}, []string{"the cluster is down"}},
		{"not registered", func(f *facts) { f.servers = f.servers[:2] }, []string{"cs3 is not known to the MDS"}},
		{"MDS down", func(f *facts) {
			f.err, f.servers, f.copysets = backend.ErrUnreachable, nil, nil
		}, []string{"no MDS answers"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := healthyFacts()
			c.change(f)
			v := f.status()
			if len(v.Reasons) != len(c.reasons) || (v.State == "healthy") != (len(c.reasons) == 0) {
				t.Fatalf("state %s, reasons %q; want %q", v.State, v.Reasons, c.reasons)
			}
			for i, part := range c.reasons {
				if p := v.Problems[i]; p.Means == "" || p.Do == "" {
					t.Errorf("%q does not say what it means, or what helps: %+v", v.Reasons[i], p)
				}
				if !strings.Contains(v.Reasons[i], part) {
					t.Errorf("reason %q does not say %q", v.Reasons[i], part)
				}
			}
		})
	}
}

// loseReplicas has replicas lose their say, though their servers run.
func loseReplicas(f *facts, lost ...backend.ServerID) {
	loseLeader(f)
	for _, id := range lost {
		r := f.copysets[0].Replicas[id]
		r.State = backend.ReplicaDamaged
		f.copysets[0].Replicas[id] = r
	}
}

// TestClusterStatusNamesTheCommandThatHelps where waiting does not.
func TestClusterStatusNamesTheCommandThatHelps(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(*facts)
		do     []string // parts of the first problem's help
	}{
		{"two replicas set back", func(f *facts) { loseReplicas(f, 1, 2) }, []string{"copyset recover"}},
		{"all replicas set back", func(f *facts) { loseReplicas(f, 1, 2, 3) }, []string{"--accept-older", "copyset recover"}},
		{"one set back, one off", func(f *facts) {
			loseReplicas(f, 1)
			f.servers[1].Silent = true
		}, []string{"start cs2", "copyset recover"}},
		{"unknown chunkservers with data", func(f *facts) {
			f.servers, f.copysets = nil, nil
			f.unknownServers = map[backend.ServerID]*pb.ServerStatus{2: {Replicas: []*pb.ReplicaReport{{Copyset: 7}}}}
		}, []string{"mds rebuild --chunkserver 127.0.0.1:6720"}},
		{"no copysets", func(f *facts) { f.copysets, f.servers, f.chunkservers = nil, nil, nil }, []string{"start more chunkservers", "mds rebuild"}},
		{"all down", func(f *facts) {
			f.err, f.servers, f.copysets, f.chunkservers = backend.ErrUnreachable, nil, nil, f.chunkservers[:1]
			f.mds[0].PID, f.chunkservers[0].PID = 0, 0
		}, []string{"curve-nbd cluster start"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := healthyFacts()
			c.change(f)
			problems := f.status().Problems
			if len(problems) == 0 {
				t.Fatal("nothing is wrong")
			}
			for _, part := range c.do {
				if !strings.Contains(problems[0].Do, part) {
					t.Errorf("%s: help %q, want %q", problems[0].What, problems[0].Do, part)
				}
			}
		})
	}
}

func TestStatusSaysWhatADeadChunkserverHolds(t *testing.T) {
	for want, change := range map[string]func(*facts){
		"one replica less":                         func(f *facts) { f.copysets[0].Peers[2] = 4 },
		"have replaced its replicas (copysets: 6)": func(*facts) {},
		"no server that answers knows":             func(f *facts) { f.err = backend.ErrUnreachable },
	} {
		f := healthyFacts()
		f.servers = append(f.servers, backend.ServerInfo{ID: 4, State: backend.ServerOffline, Silent: true, Copysets: 6})
		change(f)
		problems := f.status().Problems
		if i := slices.IndexFunc(problems, func(p Problem) bool { return strings.Contains(p.What, "cs4") }); i < 0 || !strings.Contains(problems[i].Means, want) {
			t.Errorf("problems %#v, want %q of cs4", problems, want)
		}
	}
}

func TestClusterStatusWithoutMDSShowsProcesses(t *testing.T) {
	f := healthyFacts()
	f.err, f.servers, f.copysets = errors.New("gone"), nil, nil
	f.mds[0].PID = 0
	v := f.status()
	if len(v.Chunkservers) != 3 || v.Chunkservers[1].PID != 202 || v.Chunkservers[1].State != stateUnknown {
		t.Errorf("chunkservers %+v", v.Chunkservers)
	}
	if len(v.MDS) != 1 || v.MDS[0].Leader || v.MDS[0].PID != 0 || v.MDS[0].State != stateDown {
		t.Errorf("MDS %+v", v.MDS)
	}
}

func TestClusterStatusShowsLagAndNamesServersInOrderOfPlacement(t *testing.T) {
	f := healthyFacts()
	r := f.copysets[0].Replicas[1]
	r.State, r.Applied = backend.ReplicaCatchingUp, 18
	f.copysets[0].Replicas[1] = r
	c := f.status().Copysets[0]
	if c.Lag != 12 || c.Leader != "cs2" || !reflect.DeepEqual(c.Peers, []string{"cs2", "cs3", "cs1"}) {
		t.Errorf("%+v", c)
	}
}

// Scripts rely on these keys.
func TestClusterStatusJSONKeepsItsKeys(t *testing.T) {
	f := healthyFacts()
	out, err := json.Marshal(f.status())
	if err != nil {
		t.Fatal(err)
	}
	var v struct {
		MDS          []map[string]any `json:"mds"`
		Chunkservers []map[string]any `json:"chunkservers"`
		Copysets     []map[string]any `json:"copysets"`
	}
	if err := json.Unmarshal(out, &v); err != nil {
		t.Fatal(err)
	}
	for _, part := range []struct {
		of   map[string]any
		want map[string]any
	}{
		{v.MDS[0], map[string]any{"id": "mds1", "pid": 100., "address": "127.0.0.1:6700", "leader": true}},
		{v.Chunkservers[1], map[string]any{"id": "cs2", "pid": 202., "address": "127.0.0.1:6720", "state": "online", "leaders": 1., "used_bytes": 8192.}},
		{v.Copysets[0], map[string]any{"id": 7., "leader": "cs2", "peers": []any{"cs2", "cs3", "cs1"}, "term": 5., "applied": 30.}},
	} {
		for key, want := range part.want {
			if got := part.of[key]; !reflect.DeepEqual(got, want) {
				t.Errorf("%s is %v, want %v", key, got, want)
			}
		}
	}
}

func TestStatusSaysWhatMovesAndHowLongItTakes(t *testing.T) {
	f := healthyFacts()
	c := &f.copysets[0]
	c.Peers[1], c.Leaving, c.ReadyIn = 4, []backend.ServerID{3}, 40*time.Second
	c.LeftBytes, c.MoveReason = 3<<30, "a server retires"
	want := "copyset 7 from cs3 to cs4 because a server retires (3GiB and 40 seconds left)"
	if got := f.status().Moves; got != want {
		t.Errorf("a move: %q, want %q", got, want)
	}
	c.Leaving, c.MoveReason = nil, ""
	want = "copyset 7 to cs4 (3GiB and 40 seconds left)"
	c.Replicas[4] = backend.ReplicaStatus{State: backend.ReplicaCatchingUp}
	if got := f.status(); got.Moves != want || got.State != "degraded" {
		t.Errorf("a repair: %s, %q, want %q", got.State, got.Moves, want)
	}
}

func TestStatusNamesTheServerThatWouldSaveAnUnfinishedRepair(t *testing.T) {
	f := healthyFacts()
	c := &f.copysets[0]
	c.Peers[2], c.Leader = 4, 0
	c.Replicas[3] = backend.ReplicaStatus{State: backend.ReplicaOK, Term: 5, Voters: []backend.ServerID{1, 2, 3}}
	c.Replicas[4] = backend.ReplicaStatus{State: backend.ReplicaOK}
	for i := range 2 {
		f.servers[i].State, f.servers[i].Silent = backend.ServerOffline, true
	}
	p := f.status().Problems
	if len(p) != 3 || !strings.Contains(p[0].Means, "one replica less") ||
		!strings.Contains(p[2].What, "no majority: 1 of 3") || !strings.Contains(p[2].Do, "start cs1 or cs2") {
		t.Errorf("%#v", p)
	}
}

// complain has a chunkserver report a problem.
func complain(f *facts, id backend.ServerID, kind problem.Kind, what string) {
	s := &f.servers[id-1]
	s.Trouble, s.OnlyLostData = what, kind == problem.DataLost
	s.Problems = problem.ListOf(problem.New(kind, problem.Subject{}, "%s", what))
}

func TestStatusSaysWhatTroubleCostsClients(t *testing.T) {
	for kind, means := range map[problem.Kind]string{problem.DataLost: "are lost", problem.DiskFull: "first write"} {
		f := healthyFacts()
		complain(f, 1, kind, "trouble")
		f.copysets[0].Replicas[1] = backend.ReplicaStatus{State: backend.ReplicaOK, Lost: []backend.LostRange{{Len: 4096}}}
		if p := f.status().Problems[0]; !strings.Contains(p.Means, means) || strings.Contains(p.Do, "retire") {
			t.Errorf("%#v", p)
		}
	}
}

func TestStatusDoesNotCallDataLostThatAnAbsentServerMayHave(t *testing.T) {
	f := healthyFacts()
	complain(f, 1, problem.DataLost, "damaged data waits for cs3")
	f.servers[2].State, f.servers[2].Silent = backend.ServerOffline, true
	r := f.copysets[0].Replicas[1]
	r.State = backend.ReplicaCatchingUp
	f.copysets[0].Replicas[1] = r
	text := fmt.Sprintf("%#v", f.status().Problems)
	for _, wrong := range []string{"write anew", "reading them fails", "other replicas have", "it is copied"} {
		if strings.Contains(text, wrong) || !strings.Contains(text, "bring back") {
			t.Errorf("it says %q, or not what helps: %s", wrong, text)
		}
	}
}

func TestStatusSaysThatLogsAreFull(t *testing.T) {
	f := healthyFacts()
	r := f.copysets[0].Replicas[2]
	r.LogFull = true
	f.copysets[0].Replicas[2] = r
	if p := f.status().Problems; len(p) != 1 || !strings.Contains(p[0].Means, "purging fail with ENOSPC") {
		t.Errorf("%#v", p)
	}
}

func TestRetirementSaysThatItCannotFinish(t *testing.T) {
	f := healthyFacts()
	if got := RetirementWaits(1, f.servers, f.copysets); !strings.Contains(got, "start another one") {
		t.Errorf("one of three: %q", got)
	}
	if got := RetirementWaits(1, append(f.servers, backend.ServerInfo{ID: 4, State: backend.ServerOnline}), f.copysets); got != "" {
		t.Errorf("one of four: %q", got)
	}
}

func TestNetworkIsBlamedOnlyIfNoServerReportsTrouble(t *testing.T) {
	for name, wait := range map[string]func(*facts){
		"a gateway waits": func(f *facts) { f.copysets[0].StalledGateway = "host7" },
		"a replica is behind": func(f *facts) {
			r := f.copysets[0].Replicas[3]
			r.BehindSince = time.Unix(1_700_000_000, 0)
			f.copysets[0].Replicas[3] = r
		},
	} {
		for _, trouble := range []problem.Kind{"", problem.DiskFull, problem.DiskHung} {
			f := healthyFacts()
			wait(f)
			if trouble != "" {
				complain(f, 3, trouble, "trouble")
			}
			problems := f.status().Problems
			if blamed := slices.ContainsFunc(problems, func(p Problem) bool { return strings.Contains(p.Do, "network") }); blamed != (trouble == "") {
				t.Errorf("%s, and cs3 reports %q: %#v", name, trouble, problems)
			}
		}
	}
}

func TestStallOfAGatewayIsBlamedOnTheNetworkOnlyIfNothingElseIsKnown(t *testing.T) {
	for want, cause := range map[string]func(*facts){
		"check the network": func(*facts) {},
		"refuses requests of gateway host7 again and again (the disk is slow)": func(f *facts) { f.copysets[0].StalledRefusal = "the disk is slow" },
		"no answer to gateway host7: see the problem of cs2": func(f *facts) {
			leader := f.copysets[0].Replicas[2]
			leader.State = backend.ReplicaCatchingUp
			f.copysets[0].Replicas[2], f.servers[1].OnlyLostData, f.servers[0].Silent = leader, true, true
		},
		"no quorum until cs3 has caught up": func(f *facts) {
			leader := f.copysets[0].Leader
			loseReplicas(f, 1)
			behind := f.copysets[0].Replicas[3]
			behind.State = backend.ReplicaCatchingUp
			f.copysets[0].Leader, f.copysets[0].Replicas[3] = leader, behind
		},
	} {
		f := healthyFacts()
		f.copysets[0].StalledGateway = "host7"
		cause(f)
		var said string
		for _, p := range f.status().Problems {
			said += p.What + ": " + p.Do + "\n"
		}
		if !strings.Contains(said, want) || strings.Contains(said, "network") != strings.Contains(want, "network") {
			t.Errorf("expected %q in:\n%s", want, said)
		}
	}
}

func TestLeaderThatOnlyTheMDSMissesIsNotCalledDead(t *testing.T) {
	for name, c := range map[string]struct {
		follows     backend.ServerID
		late, leads bool
	}{
		"its follower names it":           {follows: 2, leads: true},
		"its follower has forgotten it":   {},
		"its follower died just after it": {follows: 2, late: true},
	} {
		f := healthyFacts()
		f.chunkservers = nil
		for i := range 2 {
			f.servers[i].Silent, f.servers[i].State = true, backend.ServerUnstable
		}
		follower := f.copysets[0].Replicas[3]
		follower.Leader, f.servers[2].Late = c.follows, c.late
		f.copysets[0].Leader, f.copysets[0].Replicas[3] = 0, follower
		var said string
		for _, p := range f.status().Problems {
			said += p.What + ": " + p.Do + "\n"
		}
		for text, ifLeads := range map[string]bool{"cs2 runs": true, "is led by cs2": true, "no leader": false, "copyset recover": false} {
			if strings.Contains(said, text) != (ifLeads == c.leads) {
				t.Errorf("%s: wrong about %q:\n%s", name, text, said)
			}
		}
	}
}

// loseLeader leaves the copyset without a leader, which its replicas report too.
func loseLeader(f *facts) {
	f.copysets[0].Leader = 0
	for id, r := range f.copysets[0].Replicas {
		r.Leader = 0
		f.copysets[0].Replicas[id] = r
	}
}

func TestMaintenanceDoesNotHideLostData(t *testing.T) {
	f := healthyFacts()
	f.servers[0].MaintainedUntil = time.Unix(1_700_000_000, 0)
	f.servers[0].Problems = problem.ListOf(problem.New(problem.DataLost, problem.Subject{}, "lost"), problem.New(problem.DiskSlow, problem.Subject{}, "slow"))
	if found := f.status().Problems; len(found) != 2 || found[0].Kind != problem.DataLost || found[1].Kind != problem.Maintenance {
		t.Errorf("%#v", found)
	}
}

func TestDeadChunkserverStaysDownThroughAFailoverOfTheMDS(t *testing.T) {
	for state, want := range map[backend.ServerState]problem.Kind{backend.ServerUnstable: problem.ChunkserverDown, backend.ServerRetiring: problem.Retiring} {
		f := healthyFacts()
		f.servers[0].State, f.servers[0].UsedBytes = state, 0
		delete(f.copysets[0].Replicas, 1)
		if s := f.status(); len(s.Problems) != 1 || s.Problems[0].Kind != want || s.Problems[0].Severity != problem.Degraded || !s.Chunkservers[0].Silent {
			t.Errorf("%s: %#v", state, s.Problems)
		}
	}
}

func TestStatusWarnsOfTwoMDS(t *testing.T) {
	f := healthyFacts()
	f.members = []backend.MDSInfo{{ID: 1, Address: f.mds[0].Address, Alive: true, Voter: true, Leads: true}, {ID: 2, Address: "a:1", Alive: true, Voter: true}}
	if s := f.status(); s.State != "healthy" || !strings.Contains(strings.Join(s.Warnings, "\n"), "two MDS") {
		t.Errorf("%s, with the warnings %q", s.State, s.Warnings)
	}
}
