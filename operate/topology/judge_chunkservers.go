package topology

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
)

// makeSpace is the remedy for a chunkserver that is full.
const makeSpace = "replicas move to chunkservers with space: add one in its zone and pool; or trim, or `curve-nbd volume rm --purge` (the recycle bin takes space too)"

// noNewChunks describes the effect of a chunkserver that is full, or nearly full.
const noNewChunks = "new chunks go to other copysets if there are any; where a second server is as full, the first write to a GiB of a volume fails"

func (c Chunkserver) isFull() bool { return c.reported.Has(problem.DiskFull) }

// problem returns a problem of the chunkserver. The format continues a clause that begins with its name.
func (c Chunkserver) problem(kind problem.Kind, format string, args ...any) Problem {
	p := problem.New(kind, problem.Chunkserver.Named(c.ID), "chunkserver %s %s", c.ID, fmt.Sprintf(format, args...))
	p.Since = c.Since
	return p
}

// endRetirements shows a silent, retiring chunkserver as retired once no copyset needs it. The MDS waits until the
// server is offline, in case it still reports the removal of its replicas, but nothing is wrong in those minutes.
func (s *Status) endRetirements() {
	for i, c := range s.Chunkservers {
		mayNeedIt := func(g Copyset) bool {
			return g.Leader == "" || slices.Contains(g.Peers, c.ID) || slices.Contains(g.voters, c.ID)
		}
		if s.Err == nil && c.Silent && c.State == string(backend.ServerRetiring) && !slices.ContainsFunc(s.Copysets, mayNeedIt) {
			s.Chunkservers[i].State, s.Chunkservers[i].Copysets = string(backend.ServerRetired), 0
		}
	}
}

func (s *Status) judgeChunkserver(c Chunkserver) []Problem {
	var p Problem
	var outages []Problem
	switch {
	case c.State == string(backend.ServerRetired):
		return nil
	case c.MaintainedUntil != "":
		p = c.problem(problem.Maintenance, "is in maintenance until %s", c.MaintainedUntil)
		p.Facts.Until = c.MaintainedUntil
		if c.Silent {
			p.What += ", and away"
		} else {
			p.Since = "" // c.Since would be the start of another problem
		}
		p.Do = fmt.Sprintf("nothing; when it is back earlier, `curve-nbd chunkserver maintain %s --for 0`", c.ID)
		if !c.Silent { // maintenance hides the server's problems, except for outages
			outages = slices.DeleteFunc(s.judgeReported(c), func(p Problem) bool { return p.Severity != problem.Outage })
		}
	case c.State == stateDown:
		p = c.problem(problem.ChunkserverDown, "is down").Explained("", "curve-nbd cluster start "+c.ID)
	case s.unknownServer(c):
		return nil
	case c.State == stateUnknown && s.Err == nil:
		p = c.problem(problem.ChunkserverUnknown, "is not known to the MDS").Explained("", "see its log")
	case c.reported != (problem.List{}) && !c.Silent:
		return s.judgeReported(c)
	case c.State == string(backend.ServerRetiring):
		p = c.problem(problem.Retiring, "is retiring").Explained("", "wait while its replicas move; if none moves, no other machine has room for them: add a machine or a disk")
		if c.Silent { // its replicas are missing, which nobody has planned
			p.Severity = problem.Degraded
		}
	case c.State == string(backend.ServerOnline) && c.filled > backend.NoChunks:
		p = c.problem(problem.DiskNearlyFull, "is %.0f %% full", 100*c.filled).Explained(noNewChunks, makeSpace)
		p.Facts.UsedPercent = int(100 * c.filled)
		return []Problem{p}
	case c.State == string(backend.ServerOnline) || c.State == stateUnknown:
		return nil
	case s.leadsUnheard(c.ID):
		p = c.problem(problem.ChunkserverUnheard, "runs, but does not report to the MDS").
			Explained("", "check the network between it and the serving MDS, and see its log")
	case c.Waits:
		p = c.problem(problem.RepairPaused, "fell silent together with many others: its replicas are not made again yet").
			Explained("", "start them again; if they are lost for good, `curve-nbd cluster repair --go`")
	default:
		p = c.problem(problem.ChunkserverDown, "is %s", c.Condition()).
			Explained("", fmt.Sprintf("start it again; if it is lost for good, start another one, then `curve-nbd chunkserver retire %s`", c.ID))
	}
	p.Means, p.Facts.Copysets = s.effectOnData(c)
	return append(outages, p)
}

// judgeReported returns a problem for each kind that a chunkserver reports of itself.
func (s *Status) judgeReported(c Chunkserver) (found []Problem) {
	for _, own := range c.reported.All() {
		if own.Kind == problem.DiskSlow && c.reported.Has(problem.DiskHung, problem.DiskFailing) {
			continue // it is the same fault, with the same remedy
		}
		if own.Kind == problem.DataLost && s.awaitsData(c) {
			own.Kind = problem.DataAwaited
		}
		if i := slices.IndexFunc(found, func(p Problem) bool { return p.Kind == own.Kind }); i >= 0 {
			found[i].What += "; " + own.What
			continue
		}
		p := c.problem(own.Kind, "is %s: %s", c.State, own.What)
		p.Severity = cmp.Or(own.Severity, p.Severity) // only the sender knows the severity of a later release's kind
		p.Since, p.Do = cmp.Or(own.Since, c.Since), cmp.Or(own.Do, s.remedyOf(c, own.Kind))
		p.Means, p.Facts.Copysets = s.effectOnData(c)
		switch own.Kind {
		case problem.DataAwaited:
			p.Means = "reads of these blocks wait; all other data is served"
		case problem.DataLost:
			p.Means = "these blocks are lost, and reading them fails; all other data is served"
		}
		found = append(found, p)
	}
	return found
}

// remedyOf says what helps against a problem that a chunkserver reports of itself.
func (s *Status) remedyOf(c Chunkserver, kind problem.Kind) string {
	switch kind {
	case problem.DataAwaited:
		return "bring back the chunkserver that it waits for: the blocks are lost if that one is given up"
	case problem.DataLost:
		return "read " + s.lostOn(c.ID) + ": write anew only what fails, since a snapshot alone may have the loss; " +
			"remove the snapshots and clones that cannot be read there; another chunkserver does not help"
	case problem.DiskFull:
		return makeSpace
	case problem.ReplicaFailed:
		return "do what it says, or else see its log and start it again; its replica may be the only good one, so keep its disk"
	case problem.WritesStuck:
		return "mend the problems of the other replicas; if they have none, check the network between the chunkservers, for large packets too"
	}
	if c.State == string(backend.ServerRetiring) {
		return "wait: it is retiring, and its replicas move to other chunkservers"
	}
	return fmt.Sprintf("mend it, or `curve-nbd chunkserver retire %s`", c.ID)
}

// effectOnData says what it means that a chunkserver does not work well, and how many copysets have a replica on it.
func (s *Status) effectOnData(c Chunkserver) (means string, held int) {
	unsure, othersFull := slices.ContainsFunc(s.Chunkservers, s.awaitsData), false
	alone := true
	full := map[string]bool{}
	for _, other := range s.Chunkservers {
		full[other.ID] = other.ID != c.ID && other.isFull()
	}
	for _, g := range s.Copysets {
		if slices.Contains(g.Peers, c.ID) || slices.Contains(g.voters, c.ID) {
			held, alone = held+1, alone && len(g.Peers) == 1 && len(g.voters) <= 1
			unsure = unsure || g.Leader == "" || slices.ContainsFunc(g.Replicas, func(r Replica) bool { return r.ID != c.ID && r.BehindSince != "" })
			othersFull = othersFull || slices.ContainsFunc(g.Peers, func(id string) bool { return full[id] })
		}
	}
	switch gone := c.Silent || c.State == stateDown; {
	case held == 0 && s.Err != nil: // all replicas of its copysets may be silent
		return "no server that answers knows what it holds", 0
	case held == 0 && c.Silent && c.Copysets > 0: // the count is from its last report
		return fmt.Sprintf("it holds no data that is still needed: other chunkservers have replaced its replicas (copysets: %d)", c.Copysets), 0
	case held == 0:
		return "it holds no data", 0
	case alone && (gone || c.State != string(backend.ServerRetiring)):
		return fmt.Sprintf("it has the only replica of its data (copysets: %d), so the volumes share its trouble", held), held
	case gone && unsure:
		return fmt.Sprintf("one replica less of its data (copysets: %d)", held), held
	case gone:
		return fmt.Sprintf("one replica less of its data (copysets: %d); the other replicas have all of it", held), held
	case c.State == string(backend.ServerRetiring):
		return fmt.Sprintf("all data is safe; replicas that are still on it: %d", held), held
	case c.isFull() && othersFull:
		return fmt.Sprintf("other replicas of its data (copysets: %d) are on full disks too, so writes can fail; nothing that was acknowledged is lost", held), held
	case c.isFull():
		return fmt.Sprintf("its data (copysets: %d) is on others too, which lead if they can; %s", held, noNewChunks), held
	}
	return fmt.Sprintf("its data (copysets: %d) is on others too, which lead if they can", held), held
}

// lostOn names the first ranges that a chunkserver knows to be lost.
func (s *Status) lostOn(server string) string {
	var all []string
	for _, c := range s.Copysets {
		for _, l := range c.lost[server] {
			if l.Name != "" && len(all) < maxNamed {
				all = append(all, fmt.Sprintf("%d bytes at offset %d of volume %s", l.Len, l.VolumeOff, l.Name))
			}
		}
	}
	return cmp.Or(strings.Join(all, ", "), "the volumes")
}

// awaitsData says whether a chunkserver has damaged blocks that a peer which does not answer may still have. It lists
// blocks as lost only when all peers have answered.
func (s *Status) awaitsData(c Chunkserver) bool {
	return c.onlyLostData && !c.Silent && !slices.ContainsFunc(s.Copysets, func(g Copyset) bool { return len(g.lost[c.ID]) > 0 })
}
