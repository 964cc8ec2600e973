package topology

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/machine"
	"github.com/opencurve/curve-nbd/internal/problem"
)

// mostOnOneMachine returns the machine that has most of these replicas, and their number.
func (x serverIndex) mostOnOneMachine(ids []string) (name string, most int) {
	on := map[string]int{}
	for _, id := range ids {
		if m := x.byID[id].Machine; m != "" {
			on[m]++
			if on[m] > most {
				name, most = m, on[m]
			}
		}
	}
	return name, most
}

// judgeMachines says whether a copyset loses its quorum with one machine. A cluster on a single machine
// gets one warning instead.
func (x serverIndex) judgeMachines(c Copyset) (p copysetProblem, bad bool) {
	if len(x.machines) < 2 {
		return p, false
	}
	for _, ids := range [][]string{c.Peers, c.voters} { // they differ until a move has ended
		name, n := x.mostOnOneMachine(ids)
		if len(ids) != len(c.Peers) || n < 2 || 2*n < len(ids) {
			continue
		}
		where := fmt.Sprintf("%d of %d replicas on machine %s", n, len(ids), name)
		p = copysetProblem{
			kind: problem.ReplicasTogether, has: "has " + where, have: "have " + where,
			means: "if that machine fails, reads and writes wait; if its disks are lost, acknowledged writes can be lost",
			do:    "wait: replicas move to other machines; if they do not, `curve-nbd cluster explain COPYSET` says why",
		}
		if len(x.machines) < len(ids) {
			p.do = fmt.Sprintf("start a chunkserver on another machine: %d replicas need as many machines, and %d have one", len(ids), len(x.machines))
		}
		return p, true
	}
	return p, false
}

// machineWarnings describes the limits of the failure domains that do not make the cluster degraded.
func (s *Status) machineWarnings() (found []string) {
	if len(s.MDS) == 2 && !slices.ContainsFunc(s.MDS, func(m MDS) bool { return m.State == stateJoining }) {
		found = append(found, "there are two MDS, and no volume can be opened while either is down: have a third join")
	}
	x, domains := s.index(), s.failureDomains()
	shared := 0
	for _, c := range s.Copysets {
		_, n := domains[c.Pool].mostOnOneMachine(c.Peers)
		if _, bad := domains[c.Pool].judgeMachines(c); n > 1 && !bad {
			shared++
		}
	}
	if len(x.machines) < 2 {
		if shared > 0 && len(x.machines) == 1 {
			found = append(found, "all chunkservers run on one machine: the cluster does not survive the loss of that machine")
		}
		return found
	}
	if len(x.machines) >= 3 && len(s.MDS) == 1 && s.Err == nil {
		found = append(found, "there is only one MDS, and no volume can be opened while it is down: have two more join")
	}
	if shared > 0 {
		found = append(found, fmt.Sprintf("%d copysets have several replicas on one machine: they survive the loss of one machine, but not of any two", shared))
	}
	for _, name := range slices.Sorted(maps.Keys(x.machines)) {
		if zones := x.machines[name]; len(zones) > 1 {
			found = append(found, fmt.Sprintf("the chunkservers of machine %s are in the zones %s: give them the same --zone", name, strings.Join(zones, ", ")))
		}
	}
	return found
}

// retirementCrowds says whether the replicas of a retiring server can only go to machines that have a replica
// of the same copyset, "" if not.
func retirementCrowds(id backend.ServerID, servers []backend.ServerInfo, copysets []backend.CopysetInfo) string {
	on := map[backend.ServerID]string{}
	for i, name := range machine.Names(servers) {
		on[servers[i].ID] = name
	}
	for _, c := range copysets {
		taken := func(name string) bool {
			return slices.ContainsFunc(c.Peers, func(peer backend.ServerID) bool { return peer != id && on[peer] == name })
		}
		apart := func(s backend.ServerInfo) bool {
			return s.State == backend.ServerOnline && s.Pool.Name == c.Pool && s.ID != id && !taken(on[s.ID])
		}
		if on[id] != "" && slices.Contains(c.Peers, id) && !taken(on[id]) && !slices.ContainsFunc(servers, apart) {
			return fmt.Sprintf("its replica of %v can only go to a machine that has one already: start a chunkserver on another machine", c.ID)
		}
	}
	return ""
}
