package topology

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/docker/go-units"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
)

// copysetProblem is one problem that any number of copysets share, since a lost server affects hundreds.
type copysetProblem struct {
	kind problem.Kind
	// server is the chunkserver whose replicas have the problem, "" if it is one of whole copysets.
	server string
	// missing names the chunkservers without which there is no quorum.
	missing string
	// pool is that of the copysets.
	pool     string
	copysets []uint32
	chunks   int64
	since    string // the earliest, "" if none is known
	// has and have describe the problem after "copyset 7" and "copysets 7, 8".
	has, have string
	// means is what it means for data, "" if reads and writes wait.
	means, do string
}

// judgeCopysets returns the problems of copysets: first those that block IO, then those that reduce redundancy.
func (s *Status) judgeCopysets() (found []Problem) {
	var waits, unsafe []copysetProblem
	var moves []string
	servers, domains := s.index(), s.failureDomains()
	for _, c := range s.Copysets {
		if p, bad := s.judgeService(c, servers); bad {
			waits = addProblem(waits, c, p)
		}
		if c.Leader == "" && s.lost(c).noMajority() {
			continue // nobody copies a replica that is damaged
		}
		if p, bad := judgeRedundancy(c); bad {
			unsafe = addProblem(unsafe, c, p)
		}
		arriving := c.arriving()
		if to := c.copying(arriving, servers); len(to) > 0 {
			moves = append(moves, c.moveText(to))
		}
		for _, r := range c.Replicas {
			if p, bad := judgeReplica(c, r, servers); bad && !slices.Contains(arriving, r.ID) && !servers.byID[r.ID].Silent {
				unsafe = addProblem(unsafe, c, p)
			}
		}
		if p, bad := domains[c.Pool].judgeMachines(c); bad {
			unsafe = addProblem(unsafe, c, p)
		} else if p, bad := domains[c.Pool].judgeZones(c); bad {
			unsafe = addProblem(unsafe, c, p)
		}
	}
	if n := len(moves); n > maxNamed {
		moves = append(moves[:maxNamed], fmt.Sprintf("%d more", n-maxNamed))
	}
	s.Moves = strings.Join(moves, ", ")
	for _, p := range append(waits, unsafe...) {
		found = append(found, p.problem())
	}
	return found
}

// judgeRedundancy says whether a copyset goes on from a single replica, as it does after `copyset recover`.
func judgeRedundancy(c Copyset) (p copysetProblem, bad bool) {
	if len(c.voters) != 1 || len(c.Peers) == 1 || c.Leader == "" {
		return p, false
	}
	only := "only one replica, on " + c.voters[0]
	return copysetProblem{
		kind: problem.OneReplica, has: "has " + only, have: "have " + only, means: "if that disk fails, the data is lost; a damaged block cannot be repaired",
		do: fmt.Sprintf("have %d chunkservers with space running, and wait for the copies; `curve-nbd cluster explain COPYSET` says what holds them up", len(c.Peers)),
	}, true
}

// moveText says where a copyset is copied to and, as far as that is known, why and for how long.
func (c Copyset) moveText(to []string) string {
	text := fmt.Sprintf("copyset %d", c.ID)
	if len(c.Leaving) > 0 {
		text += " from " + strings.Join(c.Leaving, " and ")
	}
	text += " to " + strings.Join(to, " and ")
	if c.MoveReason != "" {
		text += " because " + c.MoveReason
	}
	var left []string
	if c.LeftBytes > 0 {
		left = append(left, units.BytesSize(float64(c.LeftBytes)))
	}
	if c.ReadySeconds > 0 {
		left = append(left, strings.ToLower(units.HumanDuration(time.Duration(c.ReadySeconds)*time.Second)))
	}
	if len(left) > 0 {
		text += " (" + strings.Join(left, " and ") + " left)"
	}
	return text
}

// arriving returns the peers that are receiving a replica in a move. Each is matched by a leaving server that keeps its
// good replica until then, so the copyset has its full redundancy.
func (c Copyset) arriving() (ids []string) {
	for _, r := range c.Replicas {
		if r.State != string(backend.ReplicaOK) && r.State != string(backend.ReplicaDamaged) && r.State != stateDown && len(ids) < len(c.Leaving) {
			ids = append(ids, r.ID)
		}
	}
	return ids
}

// copying returns the peers that are receiving a replica, either in a move or to replace a lost one.
func (c Copyset) copying(arriving []string, servers serverIndex) (ids []string) {
	for _, r := range c.Replicas {
		fills := r.State == string(backend.ReplicaCatchingUp) && c.ReadySeconds > 0 || c.MoveReason != "" && !slices.Contains(c.voters, r.ID)
		if slices.Contains(arriving, r.ID) || fills && !servers.byID[r.ID].Silent {
			ids = append(ids, r.ID)
		}
	}
	return ids
}

// serverIndex has the chunkservers, and the zones of those that are online.
type serverIndex struct {
	byID  map[string]Chunkserver
	zones map[string]bool
	// machines has the zones of each machine with a chunkserver that reports and has not retired.
	machines map[string][]string
	// byZone says that the servers are a pool whose failure domain is the zone.
	byZone bool
}

func (s *Status) index() serverIndex {
	x := serverIndex{map[string]Chunkserver{}, map[string]bool{}, map[string][]string{}, s.byZone}
	for _, c := range s.Chunkservers {
		x.byID[c.ID] = c
		if c.State == string(backend.ServerOnline) {
			x.zones[c.Zone] = true
		}
		if c.Machine != "" && !c.Silent && c.State != string(backend.ServerRetired) && !slices.Contains(x.machines[c.Machine], c.Zone) {
			x.machines[c.Machine] = append(x.machines[c.Machine], c.Zone)
		}
	}
	return x
}

// judgeZones says whether a copyset depends on one zone, although there are enough or its pool demands them.
func (x serverIndex) judgeZones(c Copyset) (p copysetProblem, bad bool) {
	do := "wait: replicas move to other zones; if they do not, `curve-nbd cluster explain COPYSET` says why"
	if len(x.zones) < len(c.Peers) {
		if !x.byZone {
			return p, false
		}
		do = fmt.Sprintf("add a disk to pool %s in another zone: %d replicas need as many zones, and %d have one", c.Pool, len(c.Peers), len(x.zones))
	}
	in := map[string]int{}
	for _, id := range c.Peers {
		zone := x.byID[id].Zone
		in[zone]++
		if zone != "" && in[zone] > 1 && 2*in[zone] > len(c.Peers) {
			return copysetProblem{
				kind: problem.ReplicasTogether, has: "has most replicas in zone " + zone, have: "have most replicas in zone " + zone,
				means: "if that zone fails, reads and writes wait",
				do:    do,
			}, true
		}
	}
	return p, false
}

// lacksSpace says whether a copyset has no majority without a chunkserver that is full.
func (x serverIndex) lacksSpace(c Copyset) bool {
	roomy, full := 0, false
	for _, id := range c.Peers {
		if s := x.byID[id]; s.isFull() {
			full = true
		} else if !s.Silent {
			roomy++
		}
	}
	return full && 2*roomy <= len(c.Peers)
}

// blame returns the advice for a copyset that makes no progress while some of these chunkservers report trouble of
// their own. It returns "" if none does; only then is the network suspected.
func (x serverIndex) blame(ids ...string) string {
	troubled := slices.DeleteFunc(slices.Sorted(slices.Values(ids)), func(id string) bool {
		s := x.byID[id]
		return s.reported == (problem.List{}) || s.Silent || s.onlyLostData
	})
	if len(troubled) == 0 {
		return ""
	}
	return "mend the trouble of " + strings.Join(troubled, ", ") + " first"
}

// addProblem adds a copyset's problem to the list, and merges it with an equal problem of other copysets.
func addProblem(all []copysetProblem, c Copyset, p copysetProblem) []copysetProblem {
	p.pool = c.Pool
	i := slices.IndexFunc(all, func(o copysetProblem) bool {
		return o.kind == p.kind && o.pool == p.pool && o.has == p.has && o.do == p.do
	})
	if i < 0 {
		all, i = append(all, p), len(all)
	}
	same := &all[i]
	same.copysets = append(same.copysets, c.ID)
	same.chunks += c.Chunks
	if same.since == "" || p.since != "" && p.since < same.since {
		same.since = p.since
	}
	return all
}

// maxNamed is how many copysets a problem names.
const maxNamed = 5

func (p copysetProblem) problem() Problem {
	var ids []string
	for _, id := range p.copysets {
		ids = append(ids, fmt.Sprint(id))
	}
	what, subject := "copyset "+ids[0]+" "+p.has, problem.Copysets.Named(ranges(p.copysets))
	if len(ids) > 1 {
		what = "copysets " + someOf(ids) + " " + p.have
	}
	if p.pool != "" {
		what = "in pool " + p.pool + ", " + what
	}
	if p.server != "" {
		subject = problem.Chunkserver.Named(p.server)
	}
	means := cmp.Or(p.means, fmt.Sprintf("reads and writes wait (chunks: %d); nothing that was acknowledged is lost", p.chunks))
	found := problem.New(p.kind, subject, "%s", what).Explained(means, strings.ReplaceAll(p.do, "COPYSET", ids[0]))
	found.Since, found.Facts = p.since, problem.Facts{Copysets: len(ids), Chunks: p.chunks, Servers: p.missing, Pool: p.pool}
	return found
}

// ranges writes ascending numbers as "3,7-9". After maxNamed ranges, "…" stands for the rest.
func ranges(ids []uint32) string {
	var parts []string
	for len(ids) > 0 {
		if len(parts) == maxNamed {
			return strings.Join(parts, ",") + ",…"
		}
		n := 1
		for n < len(ids) && ids[n] == ids[n-1]+1 {
			n++
		}
		parts = append(parts, fmt.Sprint(ids[0]))
		if n > 1 {
			parts[len(parts)-1] += fmt.Sprint("-", ids[n-1])
		}
		ids = ids[n:]
	}
	return strings.Join(parts, ",")
}

// judgeService returns the problem that keeps a copyset from serving, if there is one.
func (s *Status) judgeService(c Copyset, servers serverIndex) (p copysetProblem, bad bool) {
	if slices.ContainsFunc(c.logFull, func(id string) bool { return !servers.byID[id].Silent }) {
		do := "enlarge the disks that are full"
		if len(s.lost(c).off) > 0 {
			do = "start the chunkservers that are away, or " + do
		}
		return copysetProblem{
			kind: problem.CopysetFull, has: "has no majority with space for its log", have: "have no majority with space for their logs",
			means: "writing, trimming and purging fail with ENOSPC, and reading may; nothing that was acknowledged is lost",
			do:    do,
		}, true
	}
	if c.Leader != "" {
		if servers.lacksSpace(c) {
			return copysetProblem{
				kind: problem.CopysetFull, has: "has no majority with space", have: "have no majority with space",
				means: "writes fail with ENOSPC; reading, trimming and removing volumes work while the full disks have space for the log", do: "make space on the chunkservers that are full",
			}, true
		}
		if c.StalledGateway == "" {
			return p, false
		}
		return s.judgeStall(c, servers), true
	}
	if c.unheardLeader != "" {
		return judgeUnheardLeader(c), true
	}
	p = copysetProblem{
		kind: problem.NoLeader, has: "has no leader", have: "have no leader", since: c.LeaderlessSince,
		do: "wait for the election; if it lasts, their --peer-listen ports may not reach each other: run `curve-nbd doctor` on the machines of " + strings.Join(slices.Sorted(slices.Values(c.Peers)), ", "),
	}
	if lost := s.lost(c); lost.noMajority() {
		majority := fmt.Sprintf(" and no majority: %d of %d replicas are available", lost.healthy, lost.votes)
		p.has, p.have, p.do = p.has+majority, p.have+majority, lost.help()
		p.kind, p.missing = problem.NoQuorum, strings.Join(slices.Concat(lost.off, lost.damaged), ",")
		if len(lost.damaged) > 0 {
			p.means = "reads and writes wait; replicas that are damaged, or older than they were, have no say"
		}
	}
	return p, true
}

// judgeStall says why a copyset with a leader does not serve a gateway. It blames the network only if no other
// cause is known.
func (s *Status) judgeStall(c Copyset, servers serverIndex) copysetProblem {
	gateway, lost := gatewayName(c.StalledGateway), s.lost(c)
	if c.StalledRefusal != "" {
		refuses := fmt.Sprintf("requests of %s again and again (%s)", gateway, c.StalledRefusal)
		p := copysetProblem{
			kind: problem.CopysetStalled, has: "refuses " + refuses, have: "refuse " + refuses, since: c.StalledSince,
			means: "these requests wait; nothing that was acknowledged is lost", do: "see the log of " + c.Leader,
		}
		if len(lost.off) > 0 {
			p.do = fmt.Sprintf("start %s; if that does not help, %s", strings.Join(lost.off, " and "), p.do)
		}
		return p
	}
	answers := "no answer to " + gateway
	p := copysetProblem{
		kind: problem.CopysetStalled, has: "gives " + answers, have: "give " + answers, since: c.StalledSince,
		do: cmp.Or(servers.blame(c.Peers...),
			fmt.Sprintf("check the network from there to %s; `curve-nbd status` there says what waits", strings.Join(slices.Sorted(slices.Values(c.Peers)), ", "))),
	}
	behind := slices.DeleteFunc(slices.Sorted(slices.Values(c.voters)), func(id string) bool {
		// The leader is never behind. It is catching up only for as long as it checks or repairs its files.
		return id == c.Leader || c.voter(id).State != string(backend.ReplicaCatchingUp) || slices.Contains(lost.off, id)
	})
	if lost.noMajority() {
		p.do = lost.help()
	} else if servers.byID[c.Leader].onlyLostData && c.voter(c.Leader).State == string(backend.ReplicaCatchingUp) {
		p.means, p.do = "requests for the blocks that its leader lacks wait", "see the problem of "+c.Leader
	} else {
		lost.healthy -= len(behind)
		if lost.noMajority() && servers.blame(behind...) == "" {
			p.do = fmt.Sprintf("wait: there is no quorum until %s has caught up; its log says how that goes", strings.Join(behind, " or "))
		}
	}
	return p
}

// lostReplicas are those of a copyset that do not count for a majority.
type lostReplicas struct {
	// votes is the number of voters, and healthy the number of those that count for a majority.
	votes, healthy int
	// off are the servers that do not run. damaged are those that run, but whose replica is damaged or has gone back in
	// time.
	off, damaged []string
}

func (s *Status) lost(c Copyset) lostReplicas {
	l := lostReplicas{votes: len(c.voters)}
	for _, id := range c.voters {
		r := c.voter(id)
		silent := slices.ContainsFunc(s.Chunkservers, func(one Chunkserver) bool { return one.ID == r.ID && one.Silent })
		switch {
		case silent || r.State == stateDown:
			l.off = append(l.off, r.ID)
		case r.State == string(backend.ReplicaDamaged):
			l.damaged = append(l.damaged, r.ID)
		default:
			l.healthy++
		}
	}
	slices.Sort(l.off)
	slices.Sort(l.damaged)
	return l
}

// voter returns the replica of a voter. For a voter that is not a peer, it is only known whether it is healthy.
func (c Copyset) voter(id string) Replica {
	if i := slices.Index(c.Peers, id); i >= 0 {
		return c.Replicas[i]
	}
	if slices.Contains(c.Leaving, id) {
		return Replica{ID: id, State: string(backend.ReplicaOK)}
	}
	return Replica{ID: id, State: stateDown}
}

// noMajority reports whether the healthy replicas are no majority.
func (l lostReplicas) noMajority() bool { return 2*l.healthy <= l.votes }

func (l lostReplicas) help() string {
	const recover = "`curve-nbd copyset recover COPYSET` says what may be missing without them, and goes on"
	switch {
	case len(l.off) > 0:
		return fmt.Sprintf("start %s; if they are lost for good, %s", strings.Join(l.off, " or "), recover)
	case len(l.damaged) == l.votes:
		return fmt.Sprintf("start one of %s with --accept-older; then %s", strings.Join(l.damaged, ", "), recover)
	}
	return recover
}

// judgeReplica returns the problem of a replica that lacks data. A server that is down is reported separately.
func judgeReplica(c Copyset, r Replica, servers serverIndex) (p copysetProblem, bad bool) {
	switch {
	case r.State == stateDown:
		return p, false
	case servers.byID[r.ID].isFull() && (r.BehindSince != "" || r.State == string(backend.ReplicaCatchingUp)):
		return copysetProblem{
			kind: problem.ReplicaBehind, server: r.ID,
			has: "on " + r.ID + " has no space for the latest changes", have: "on " + r.ID + " have no space for the latest changes", since: r.BehindSince,
			means: "one replica less of these changes; the others have them", do: makeSpace,
		}, true
	case r.State == string(backend.ReplicaCatchingUp) && servers.byID[r.ID].onlyLostData:
		return copysetProblem{
			kind: problem.ReplicaBehind, server: r.ID,
			has: "on " + r.ID + " lacks some blocks", have: "on " + r.ID + " lack some blocks", since: r.BehindSince,
			means: "no replica that answers may have them", do: "see the problem of " + r.ID,
		}, true
	case r.State != string(backend.ReplicaOK):
		return copysetProblem{
			kind: problem.ReplicaBehind, server: r.ID,
			has: fmt.Sprintf("on %s is %s", r.ID, r.State), have: fmt.Sprintf("on %s are %s", r.ID, r.State), since: r.BehindSince,
			means: "the other replicas have the data", do: "wait: it is copied from them",
		}, true
	case r.BehindSince != "":
		return copysetProblem{
			kind: problem.ReplicaBehind, server: r.ID,
			has: "on " + r.ID + " lacks the latest changes", have: "on " + r.ID + " lack the latest changes", since: r.BehindSince,
			means: "one replica less of these changes; the others have them",
			do: cmp.Or(servers.blame(r.ID, c.Leader),
				fmt.Sprintf("see the log of %s, and check the network from %s to it, for large packets too", r.ID, c.Leader)),
		}, true
	}
	return p, false
}
