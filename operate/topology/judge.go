package topology

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
)

// Problem is something that is wrong, for operators.
type Problem = problem.Problem

func timeText(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339)
}

// judge finds what is wrong.
func (s *Status) judge() {
	s.endRetirements()
	s.Pools = s.viewPools()
	s.Warnings = slices.Concat(s.machineWarnings(), s.poolWarnings(), s.notes.Warnings)
	s.SetProblems(s.problems())
}

// SetProblems replaces the Problems, and derives State and Reasons from those that are not muted.
func (s *Status) SetProblems(all []Problem) {
	s.State, s.Reasons, s.Problems = "healthy", []string{}, append([]Problem{}, all...)
	for _, p := range all {
		if p.MutedUntil == "" {
			s.State, s.Reasons = "degraded", append(s.Reasons, p.String())
		}
	}
}

func (s *Status) problems() (found []Problem) {
	if s.allDown() {
		p := problem.New(problem.ClusterDown, problem.WholeCluster(), "the cluster is down: none of its servers runs")
		p.Since = s.away
		return []Problem{p.Explained("volumes can neither be read nor written; what was acknowledged is on the disks", "curve-nbd cluster start")}
	}
	if s.Err != nil {
		found = append(found, s.judgeMDS())
	} else {
		for _, m := range s.MDS {
			found = append(found, s.judgeMember(m)...)
		}
	}
	unknown := s.judgeUnknownServers()
	found = append(found, unknown...)
	for _, c := range s.Chunkservers {
		found = append(found, s.judgeChunkserver(c)...)
		if c.UnreachedBy != "" && c.State != stateDown {
			p := c.problem(problem.ChunkserverUnreachable, "gives no answer to %s", gatewayName(c.UnreachedBy))
			p.Since = c.UnreachedSince
			found = append(found, p.Explained("other chunkservers lead for that gateway; if one of them fails too, its reads and writes may wait",
				"check the network from there to "+c.Address))
		}
	}
	if s.Err == nil && len(s.Copysets) == 0 && len(unknown) == 0 {
		found = append(found, s.judgeEmpty())
	}
	return append(found, s.judgeCopysets()...)
}

// judgeEmpty describes a cluster without copysets.
func (s *Status) judgeEmpty() Problem {
	why := "they are made when enough chunkservers have joined"
	if s.notes.Awaited != "" {
		why = "the MDS waits for " + s.notes.Awaited
	}
	return problem.New(problem.NoCopysets, problem.WholeCluster(), "there are no copysets: %s", why).Explained("nothing can be written",
		"start more chunkservers, or have more machines join; if the cluster had volumes, the MDS has lost its metadata: `curve-nbd mds rebuild --help`")
}

// allDown says that all servers are on this machine, and have ended.
func (s *Status) allDown() bool {
	runs := func(c Chunkserver) bool { return c.State != stateDown && c.State != string(backend.ServerRetired) }
	return s.Err != nil && len(s.Chunkservers) > 0 && !slices.ContainsFunc(s.Chunkservers, runs) &&
		!slices.ContainsFunc(s.MDS, func(m MDS) bool { return m.State != stateDown })
}

// unknownServer says that the MDS does not know a chunkserver that has data.
func (s *Status) unknownServer(c Chunkserver) bool {
	return s.Err == nil && c.State == stateUnknown && c.Copysets > 0
}

// judgeUnknownServers finds an MDS that has lost its metadata, or was started on an empty directory.
func (s *Status) judgeUnknownServers() []Problem {
	var ids []string
	address := ""
	for _, c := range s.Chunkservers {
		if s.unknownServer(c) {
			ids = append(ids, c.ID)
			address = cmp.Or(address, c.Address)
		}
	}
	if len(ids) == 0 {
		return nil
	}
	p := problem.New(problem.MetadataLost, problem.WholeCluster(), "the MDS does not know %s, which have data: its metadata are lost, or of another cluster", strings.Join(ids, ", "))
	return []Problem{p.Explained("volumes on them cannot be opened; the data is there, and chunkservers keep a copy of the metadata",
		fmt.Sprintf("stop the MDS, and make its directory anew: `curve-nbd mds rebuild --chunkserver %s --data-dir DIR`", address))}
}

// gatewayName describes the owner of a volume. The name that a gateway has by default says what it is.
func gatewayName(owner string) string { return "gateway " + strings.TrimPrefix(owner, "gateway ") }

// NoMDS returns the problem that no MDS answers, for the error of the call that has found that.
func NoMDS(err error) Problem {
	return problem.New(problem.NoMDS, problem.WholeCluster(), "no MDS answers (%v)", err).Explained(
		"open volumes work, but the first write to each GiB waits; nothing can be opened or created",
		"start the MDS, or mend the network to it; if most MDS are lost for good, `curve-nbd mds restore --help`; if all are, `curve-nbd mds rebuild --help`")
}

func (s *Status) judgeMDS() Problem {
	p := NoMDS(s.Err)
	p.Since, p.Means = s.away, p.Means+"; what is shown is what the chunkservers say"
	if i := slices.IndexFunc(s.MDS, func(m MDS) bool { return m.State == stateDown }); i >= 0 {
		p.Do = "curve-nbd cluster start " + s.MDS[i].ID
	}
	return p
}

// memberRemedies says what helps against the problems that an MDS reports of itself.
var memberRemedies = map[problem.Kind]string{
	problem.DiskFull:              "free some space on the file system of its data directory",
	problem.DiskHung:              "see the kernel's log on its machine; another MDS leads if there is one",
	problem.MDSDiverged:           "wait: it mends itself",
	problem.MetadataBackupFailing: "make its --backup-dir writable, with space; it tries again within a minute",
	problem.MetadataRestored:      "`curve-nbd mds accept-restore` shows what the metadata lack, and changes nothing without --yes",
}

// judgeMember looks at one MDS while another one, or this one, serves.
func (s *Status) judgeMember(m MDS) (found []Problem) {
	add := func(kind problem.Kind, since, what, means, do string) {
		p := problem.New(kind, problem.MDS.Named(m.ID), "MDS %s%s", m.ID, what).Explained(means, do)
		p.Since = cmp.Or(since, m.since)
		found = append(found, p)
	}
	switch isOld := func(m MDS) bool { return m.reported.Has(problem.MetadataRestored) }; {
	case m.State == stateDown && slices.ContainsFunc(s.MDS, isOld):
		add(problem.MDSDown, "", " is down", "it may have newer metadata than the others, which are an older copy",
			"start it again before `curve-nbd mds accept-restore`: it says whether it has, and how to get them back")
	case m.State == stateDown:
		add(problem.MDSDown, "", " is down", "nothing yet: the others have all metadata, and one of them serves",
			fmt.Sprintf("start it again; if it is lost for good, `curve-nbd mds remove %s`, and have another one join", m.ID))
	case m.State == stateJoining:
		add(problem.MDSNoVote, "", " has no vote yet", "it has a copy of the metadata, but cannot take over: only an odd number votes", "have another MDS join")
	default:
		for _, p := range m.reported.All() {
			if p.Subject.Type == problem.Volume || p.Subject.Type == problem.Cluster { // The MDS only passes this problem on, and is healthy itself.
				found = append(found, p)
				continue
			}
			add(p.Kind, p.Since, ": "+p.What, "open volumes work; the metadata are as safe as the MDS that are well", cmp.Or(p.Do, memberRemedies[p.Kind], "see its log"))
			found[len(found)-1].Severity = cmp.Or(p.Severity, p.Kind.Severity()) // only the sender knows the severity of a later release's kind
		}
	}
	return found
}
