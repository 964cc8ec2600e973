package clusterwatch

import (
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/operate/events"
	"github.com/opencurve/curve-nbd/operate/roster"
	"github.com/opencurve/curve-nbd/operate/topology"
)

const (
	down = "down"
	// noticedAfter is the usual time from a chunkserver's death until the status shows it as late.
	noticedAfter = 2500 * time.Millisecond
)

func happened(at time.Time, action, subject, detail string) events.Event {
	return events.Event{At: at, Source: events.System, Who: "cluster", Action: action, Subject: subject, Detail: detail}
}

// changes returns the events that explain the difference between two statuses. A server that has left the cluster
// causes no event.
func changes(before, after *topology.Status, now time.Time) (found []events.Event) {
	known := map[string]topology.Chunkserver{}
	for _, c := range before.Chunkservers {
		known[c.ID] = c
	}
	for _, is := range after.Chunkservers {
		was, ok := known[is.ID]
		if !ok {
			found = append(found, happened(now, "server joined", is.ID, is.Address))
		}
		if !ok || is.State == string(backend.ServerRetired) {
			continue
		}
		if takenFrom(was, before) == 0 {
			if n := takenFrom(is, after); n > 0 {
				found = append(found, happened(now.Add(-noticedAfter), events.Failover, is.ID, fmt.Sprintf("others lead its copysets (%d)", n)))
			} else if is.PID != was.PID && was.Leaders > 0 && was.State == string(backend.ServerOnline) {
				found = append(found, happened(now.Add(-evaluateEvery), events.Failover, is.ID, fmt.Sprintf("it restarted while it led copysets (%d)", was.Leaders)))
			}
		}
		switch {
		case isLost(is) && !isLost(was):
			found = append(found, happened(now, "server down", is.ID, is.Address))
		case isLost(was) && !is.Silent:
			found = append(found, happened(now, "server back", is.ID, is.Address))
		}
	}
	for _, is := range after.MDS {
		switch i := slices.IndexFunc(before.MDS, func(m topology.MDS) bool { return m.ID == is.ID }); {
		case i < 0 && len(before.MDS) > 0:
			found = append(found, happened(now, "server joined", is.ID, is.Address))
		case i < 0 || before.MDS[i].State == is.State:
		case is.State == down:
			found = append(found, happened(now, "server down", is.ID, is.Address))
		case before.MDS[i].State == down:
			found = append(found, happened(now, "server back", is.ID, is.Address))
		}
	}
	if was, is := withoutQuorum(before), withoutQuorum(after); is > was {
		found = append(found, happened(now, "quorum lost", "", fmt.Sprint("copysets without a quorum: ", is)))
	} else if is == 0 && was > 0 {
		found = append(found, happened(now, "quorum back", "", ""))
	}
	return append(found, copysetChanges(before.Summary(), after.Summary(), after.Moves, now)...)
}

// withoutQuorum counts the copysets without a quorum. It returns 0 while the silent servers may only be starting.
func withoutQuorum(s *topology.Status) int {
	if !slices.ContainsFunc(s.Chunkservers, isLost) {
		return 0
	}
	return s.Summary().NoMajority
}

// isLost reports whether a chunkserver counts as down. One that has not reported in this term may still be starting, so
// it counts only once it is offline.
func isLost(c topology.Chunkserver) bool {
	return c.Silent && (c.Since != "" || c.State == string(backend.ServerOffline))
}

// takenFrom counts the copysets that a late server led according to its last report, and that others lead now. It
// returns 0 for a server that is draining, because that is no failover.
func takenFrom(c topology.Chunkserver, s *topology.Status) int {
	if !c.Late || c.State != string(backend.ServerOnline) && c.Trouble == "" {
		return 0
	}
	n := c.Leaders
	for _, set := range s.Copysets {
		if set.Leader == c.ID || set.Leader == "" && slices.Contains(set.Peers, c.ID) {
			n--
		}
	}
	return max(n, 0)
}

func copysetChanges(was, is topology.Summary, moves string, now time.Time) (found []events.Event) {
	if is.Damaged > was.Damaged {
		found = append(found, happened(now, "damage", "", fmt.Sprint("copysets with a damaged replica: ", is.Damaged)))
	}
	if is.Lost > was.Lost {
		found = append(found, happened(now, "damage", "", fmt.Sprint("copysets with lost blocks: ", is.Lost)))
	}
	switch left := is.Degraded + is.Unavailable + is.NoMajority; {
	case was.Repairing == 0 && is.Repairing > 0:
		found = append(found, happened(now, "repair begun", "", moves))
	case was.Repairing == 0 || is.Repairing > 0:
	case left > 0:
		found = append(found, happened(now, "repair ended", "", fmt.Sprint("copysets that are not healthy yet: ", left)))
	default:
		found = append(found, happened(now, "repair done", "", "all copysets are healthy"))
	}
	return found
}

// gatewayStates has the last state of each gateway, by owner.
type gatewayStates map[string]string

func (states *gatewayStates) update(gateways []roster.Gateway, now time.Time) (found []events.Event) {
	next := gatewayStates{}
	for _, g := range gateways {
		next[g.Owner] = g.State
		if was := (*states)[g.Owner]; was == roster.Online && g.State == roster.Down {
			found = append(found, happened(now, "gateway down", g.Host, g.Owner))
		} else if was == roster.Down && g.State == roster.Online {
			found = append(found, happened(now, "gateway back", g.Host, g.Owner))
		}
	}
	*states = next
	return found
}
