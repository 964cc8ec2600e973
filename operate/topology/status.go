package topology

import (
	"cmp"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/machine"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/problem"
)

// Status is a cluster as JSON shows it.
type Status struct {
	// State is healthy or degraded; Reasons say why it is degraded.
	State   string   `json:"state"`
	Reasons []string `json:"reasons"`
	// Moves says what is being copied to other chunkservers, and how long that takes, "" for nothing.
	Moves string `json:"moves"`
	// Unprotected are the servers that answer without TLS. Look does not try that.
	Unprotected []string `json:"unprotected,omitempty"`
	// Warnings leave the cluster healthy: shared failure domains, and limits that are nearly reached.
	Warnings []string `json:"warnings,omitempty"`
	// TimeScale is the factor by which the cluster stretches its timeouts, or 0 if it does not.
	TimeScale int `json:"time_scale,omitempty"`
	// Upgrade says what a rolling upgrade still waits for. It is empty if all servers run the same version.
	Upgrade []string `json:"upgrade,omitempty"`
	// Problems has the Reasons as values, with their effects and remedies.
	Problems     []Problem     `json:"problems"`
	MDS          []MDS         `json:"mds"`
	Chunkservers []Chunkserver `json:"chunkservers"`
	Copysets     []Copyset     `json:"copysets"`
	// Pools is empty if the cluster has only the default pool.
	Pools []Pool `json:"pools,omitempty"`
	// Err is why no MDS answered; nil if one did.
	Err error `json:"-"`
	// ClockAhead is by how much the viewer's clock is ahead of the cluster's, in whole hours.
	ClockAhead time.Duration `json:"-"`
	// away is since when no MDS answers the chunkservers, "" if that is unknown.
	away string
	// notes are the findings of the MDS.
	notes backend.ClusterNotes
	// byZone is set for the part of a cluster that is a pool whose failure domain is the zone.
	byZone bool
}

// MDS is a metadata server.
type MDS struct {
	ID string `json:"id"`
	// PID is 0 where it does not run, or not on this machine.
	PID     int    `json:"pid"`
	Address string `json:"address"`
	// Leader means that this MDS is the one that serves.
	Leader  bool   `json:"leader"`
	State   string `json:"state"`
	Trouble string `json:"trouble"`
	// Version is what `curve-nbd version` prints there. It is "" if that is not known.
	Version string `json:"version"`
	// Host is the name of its machine. Look does not know it.
	Host string `json:"host,omitempty"`
	// since is when its problem began, "" if that is unknown.
	since string
	// reported are the problems that it reports of itself.
	reported problem.List
}

// Chunkserver is a chunkserver, as of its last report.
type Chunkserver struct {
	ID          string `json:"id"`
	PID         int    `json:"pid"`
	Address     string `json:"address"`
	PeerAddress string `json:"peer_address"`
	Zone        string `json:"zone"`
	// Machine is the same for all chunkservers of one machine.
	Machine string `json:"machine,omitempty"`
	// State is the state according to the MDS. It is "down" if the process is known to be gone, and "unknown" if no MDS
	// answers.
	State   string `json:"state"`
	Trouble string `json:"trouble"`
	// Since is when the silence or the trouble began, "" if there is none or that is unknown.
	Since     string `json:"since"`
	Leaders   int    `json:"leaders"`
	Copysets  int    `json:"copysets"`
	UsedBytes int64  `json:"used_bytes"`
	FreeBytes int64  `json:"free_bytes"`
	// Silent means that it no longer reports, so its figures may be out of date.
	Silent bool `json:"silent"`
	// UnreachedBy is a gateway that has not reached it since UnreachedSince, though it works, "" for none.
	UnreachedBy    string `json:"unreached_by"`
	UnreachedSince string `json:"unreached_since"`
	// MaintainedUntil is when its maintenance ends, "" if it is in none.
	MaintainedUntil string `json:"maintained_until"`
	// Waits means that it is offline, but its replicas are not rebuilt yet, because many servers fell silent at once.
	Waits bool `json:"waits"`
	// Version is what `curve-nbd version` prints there. It is "" if that is not known.
	Version string `json:"version"`
	// Late means that it has missed heartbeats, but is not Silent yet.
	Late bool `json:"late,omitempty"`
	// IOPS is how many operations its replicas serve in a second.
	IOPS float64 `json:"iops,omitempty"`
	// Host is the name of its machine, and Disk the mount point of its data, on a Device with a Serial number. Look
	// does not know them.
	Host   string `json:"host,omitempty"`
	Disk   string `json:"disk,omitempty"`
	Device string `json:"device,omitempty"`
	Serial string `json:"serial,omitempty"`
	// Pool is left out for the default pool, and Medium if the kind of the disk is not known.
	Pool   string         `json:"pool,omitempty"`
	Medium backend.Medium `json:"medium,omitempty"`
	// reported are the problems that it reports of itself.
	reported problem.List
	// usable is how many bytes it can store, including those that it already has.
	usable int64
	// filled is how much of its capacity it uses, 0 if it does not say.
	filled float64
	// onlyLostData is backend.ServerInfo.OnlyLostData.
	onlyLostData bool
}

// Condition is State for people: a server that has fallen silent is "down". State keeps the word "unstable"
// for it, on which scripts rely.
func (c Chunkserver) Condition() string {
	if c.Silent && c.State == string(backend.ServerUnstable) {
		return stateDown
	}
	return c.State
}

// Copyset is a replica group.
type Copyset struct {
	ID uint32 `json:"id"`
	// Leader and Peers are chunkservers; no leader is "".
	Leader string `json:"leader"`
	// LeaderlessSince is when it last had a leader, "" if it has one or that is unknown.
	LeaderlessSince string `json:"leaderless_since"`
	// StalledGateway gets no answer from the copyset since StalledSince, "" for none.
	StalledGateway string `json:"stalled_gateway"`
	StalledSince   string `json:"stalled_since"`
	// StalledRefusal is the leader's reason if it answers that gateway, but keeps refusing; "" if it is silent.
	StalledRefusal string   `json:"stalled_refusal"`
	Peers          []string `json:"peers"`
	Term           uint64   `json:"term"`
	Applied        uint64   `json:"applied"`
	// Lag is how many log entries the peer furthest behind has yet to apply.
	Lag      uint64    `json:"lag"`
	Chunks   int64     `json:"chunks"`
	Replicas []Replica `json:"replicas"`
	// Leaving are chunkservers that still have a good replica until others have got it.
	Leaving []string `json:"leaving,omitempty"`
	// ReadySeconds is how long it will take until all peers have their data, 0 if that is not known.
	ReadySeconds int64 `json:"ready_seconds,omitempty"`
	// LeftBytes is what they still have to copy, and MoveReason why.
	LeftBytes  int64  `json:"left_bytes,omitempty"`
	MoveReason string `json:"move_reason,omitempty"`
	// Pool is left out for the default pool.
	Pool string `json:"pool,omitempty"`
	// lost has the lost ranges that each peer reports.
	lost map[string][]backend.LostRange
	// voters are the voting members of the raft group. They differ from Peers while a replica is being copied.
	voters []string
	// logFull are the peers that report backend.ReplicaStatus.LogFull.
	logFull []string
	// unheardLeader leads the copyset although the MDS does not hear it. Leader is "" then.
	unheardLeader string
}

// Replica is one chunkserver's part of a copyset.
type Replica struct {
	ID      string `json:"id"`
	State   string `json:"state"`
	Applied uint64 `json:"applied"`
	// BehindSince is since when it lacks changes that others have, "" if it does not.
	BehindSince string `json:"behind_since"`
}

// These states are added by this package; the MDS does not report them.
const (
	stateDown    = "down"
	stateUnknown = "unknown"
	stateServing = "serving"
	stateJoining = "joining"
)

// facts is what is known of a cluster, from several sources that may each be missing.
type facts struct {
	// mds and chunkservers are what the caller knows.
	mds, chunkservers []Server
	// members are the MDS as they see themselves; nil if they were not asked.
	members []backend.MDSInfo
	// err is the error of the MDS. If it is set, servers and copysets come from the chunkservers.
	err error
	// away is since when no MDS answers the chunkservers, zero if that is unknown.
	away     time.Time
	servers  []backend.ServerInfo
	copysets []backend.CopysetInfo
	notes    backend.ClusterNotes
	// unknownServers are chunkservers that the MDS does not know, as they describe themselves.
	unknownServers map[backend.ServerID]*pb.ServerStatus
}

// status judges the facts.
func (f *facts) status() Status {
	s := Status{
		MDS: f.viewMDS(), Chunkservers: f.viewChunkservers(), Copysets: []Copyset{}, Err: f.err, away: timeText(f.away),
		Upgrade: f.upgrade(), notes: f.notes, ClockAhead: ClockAhead(f.members).Truncate(time.Hour),
	}
	down := map[string]bool{}
	for _, c := range s.Chunkservers {
		down[c.ID] = c.State == stateDown
	}
	servers := s.index()
	for _, c := range f.copysets {
		view := viewCopyset(c, down)
		view.unheardLeader = servers.unheardLeader(c)
		s.Copysets = append(s.Copysets, view)
	}
	s.noteScales(f.members)
	s.judge()
	return s
}

// noteScales takes the time scale of the leading MDS, and warns if others differ.
func (s *Status) noteScales(members []backend.MDSInfo) {
	scales := map[int]bool{}
	for _, m := range members {
		if m.Leads && m.TimeScale > 1 {
			s.TimeScale = m.TimeScale
		}
		if m.Program != "" { // it has answered
			scales[max(m.TimeScale, 1)] = true
		}
	}
	if len(scales) > 1 {
		s.notes.Warnings = append(slices.Clip(s.notes.Warnings), "the MDS have different time scales, and that of the leader counts: give all the same --time-scale")
	}
}

// viewMDS lists the MDS that the caller knows, and then any others that the MDS name.
func (f *facts) viewMDS() []MDS {
	views := []MDS{}
	for i, m := range f.mds {
		view := MDS{ID: m.ID, PID: max(m.PID, 0), Address: m.Address, Leader: f.err == nil && i == 0, State: stateServing}
		member := slices.IndexFunc(f.members, func(one backend.MDSInfo) bool { return one.Address == m.Address })
		switch {
		case m.PID == 0 && (f.err != nil || member >= 0):
			view.State, view.Leader = stateDown, false
			if member >= 0 {
				view.ID = memberOf(f.members[member]).ID // by which it can be removed
				if one := f.members[member]; !one.Alive {
					view.since = timeText(one.Since)
				}
			}
		case f.err != nil:
			view.State = stateUnknown
		case member >= 0:
			view = viewMember(f.members[member], view.PID)
		case len(f.members) > 0 && m.PID > 0:
			view.State, view.Leader = stateJoining, false
		case len(f.members) > 0 && m.PID == Elsewhere: // another name of a member, or the address of a former one
			continue
		case len(f.members) > 0:
			view.State, view.Leader = stateUnknown, false
		}
		views = append(views, view)
	}
	for _, one := range f.members {
		if f.err == nil && !slices.ContainsFunc(f.mds, func(m Server) bool { return m.Address == one.Address }) {
			views = append(views, viewMember(one, 0))
		}
	}
	return views
}

func viewMember(one backend.MDSInfo, pid int) MDS {
	m := memberOf(one)
	view := MDS{ID: m.ID, PID: pid, Address: m.Address, Leader: one.Leads, State: m.State, Trouble: m.Trouble, Version: m.Version, since: timeText(one.Since)}
	view.reported = one.Problems
	if one.Leads {
		view.State = stateServing
	}
	return view
}

// viewChunkservers lists the chunkservers that the MDS knows, and then any others that the caller knows.
func (f *facts) viewChunkservers() []Chunkserver {
	views := []Chunkserver{}
	machines, load := machine.Names(f.servers), map[backend.ServerID]float64{}
	for _, c := range f.copysets {
		load[c.Leader] += c.Replicas[c.Leader].Load
	}
	for i, s := range f.servers {
		views = append(views, Chunkserver{
			ID: s.ID.Name(), PID: s.PID, Address: s.Address, PeerAddress: s.PeerAddress, Zone: s.Zone, Machine: machines[i], Pool: s.Pool.Name, Medium: s.Medium,
			State: string(s.State), Trouble: s.Trouble, Leaders: s.Leaders, Copysets: s.Copysets,
			UsedBytes: s.UsedBytes, FreeBytes: s.FreeBytes, Since: timeText(s.Since), Silent: s.Silent,
			UnreachedBy: s.UnreachedBy, UnreachedSince: timeText(s.UnreachedSince),
			MaintainedUntil: timeText(s.MaintainedUntil), Waits: s.Waits, Version: s.Program, onlyLostData: s.OnlyLostData,
			reported: s.Problems, Late: s.Late, IOPS: load[s.ID], usable: s.UsedBytes + max(s.FreeBytes-s.ReserveBytes, 0),
		})
		// An MDS asks all chunkservers when it begins to lead, and takes some seconds more to call the missing ones silent.
		// A server that was dead before must not seem to come back in that time.
		if (s.State == backend.ServerUnstable || s.State == backend.ServerRetiring) && s.UsedBytes+s.FreeBytes == 0 && s.Trouble == "" && s.Problems == (problem.List{}) {
			views[len(views)-1].Silent = true
		}
		if s.ReserveBytes > 0 {
			views[len(views)-1].filled = s.Filled()
		}
	}
	for _, m := range f.chunkservers {
		i := slices.IndexFunc(views, func(v Chunkserver) bool { return v.ID == m.ID })
		if i < 0 { // restored metadata have given it another id
			i = slices.IndexFunc(views, func(v Chunkserver) bool { return v.Address == m.Address })
		}
		if i < 0 && m.PID == 0 && f.err == nil {
			continue // it was forgotten, or has never joined
		}
		if i < 0 {
			views = append(views, Chunkserver{
				ID: m.ID, Address: m.Address, PeerAddress: m.PeerAddress, State: stateUnknown, Copysets: f.heldByUnknownServer(m.ID),
			})
			i = len(views) - 1
		}
		view := &views[i]
		view.PID = m.PID
		if m.PID == 0 && view.State != string(backend.ServerRetired) {
			view.State, view.Leaders = stateDown, 0
		}
	}
	return views
}

// heldByUnknownServer is how many copysets a chunkserver has that the MDS does not know.
func (f *facts) heldByUnknownServer(name string) int {
	for id, said := range f.unknownServers {
		if id.Name() == name {
			return len(said.GetReplicas())
		}
	}
	return 0
}

func viewCopyset(c backend.CopysetInfo, down map[string]bool) Copyset {
	v := Copyset{
		ID: uint32(c.ID), Leader: c.Leader.Name(), Peers: []string{}, Term: c.Term, Pool: c.Pool,
		Applied: c.Applied, Chunks: c.Chunks, Replicas: []Replica{}, LeaderlessSince: timeText(c.LeaderlessSince),
		StalledGateway: c.StalledGateway, StalledSince: timeText(c.StalledSince), StalledRefusal: c.StalledRefusal,
		ReadySeconds: int64(c.ReadyIn.Seconds()), LeftBytes: c.LeftBytes, MoveReason: c.MoveReason, lost: map[string][]backend.LostRange{},
	}
	for _, id := range c.Leaving {
		if !down[id.Name()] {
			v.Leaving = append(v.Leaving, id.Name())
		}
	}
	// The last report to the MDS may be from before the leader died.
	if down[v.Leader] {
		v.Leader = ""
	}
	committed := c.Applied
	for _, r := range c.Replicas {
		committed = max(committed, r.Committed)
	}
	voters := votersOf(c)
	for _, id := range voters {
		v.voters = append(v.voters, id.Name())
	}
	for _, peer := range c.Peers {
		name := peer.Name()
		v.Peers = append(v.Peers, name)
		r := c.Replicas[peer]
		v.lost[name] = r.Lost
		replica := Replica{ID: name, State: cmp.Or(string(r.State), stateUnknown), Applied: r.Applied, BehindSince: timeText(r.BehindSince)}
		switch {
		case down[name]:
			replica.State = stateDown
		case r.State == backend.ReplicaOK && !slices.Contains(voters, peer):
			replica.State = stateJoining // one that is lost may still have the vote
		}
		v.Replicas = append(v.Replicas, replica)
		if r.LogFull && !down[name] {
			v.logFull = append(v.logFull, name)
		}
		if committed > r.Applied {
			v.Lag = max(v.Lag, committed-r.Applied)
		}
	}
	return v
}

// votersOf returns the voters according to the leader, or else according to the peer with the newest log. If no replica
// has reported any, it returns the peers.
func votersOf(c backend.CopysetInfo) []backend.ServerID {
	newest := backend.ReplicaStatus{Voters: c.Peers}
	for _, id := range c.Peers {
		switch r := c.Replicas[id]; {
		case r.State == "" || len(r.Voters) == 0:
		case id == c.Leader:
			return r.Voters
		case cmp.Or(cmp.Compare(r.Term, newest.Term), cmp.Compare(r.Applied, newest.Applied)) >= 0:
			newest = r
		}
	}
	return newest.Voters
}
