package topology

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// Problem is something that is wrong, for operators.
type Problem struct {
	What string `json:"what"`
	// Since is when it began, in RFC 3339, "" if that is unknown.
	Since string `json:"since"`
	// Means is what it means for data, and Do what helps.
	Means string `json:"means"`
	Do    string `json:"do"`
}

func (p Problem) String() string {
	if p.Since == "" {
		return p.What
	}
	return p.What + " since " + p.Since
}

func timeText(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339)
}

// judge finds what is wrong.
func (s *Status) judge() {
	s.Problems = append(s.Problems, s.problems()...)
	s.Warnings = append(s.machineWarnings(), s.notes.Warnings...)
	for _, p := range s.Problems {
		s.Reasons = append(s.Reasons, p.String())
		s.State = "degraded"
	}
}

func (s *Status) problems() (found []Problem) {
	if s.allDown() {
		return []Problem{{
			What: "the cluster is down: none of its servers runs", Since: s.away,
			Means: "volumes can neither be read nor written; what was acknowledged is on the disks", Do: "curve-nbd cluster start",
		}}
	}
	if s.Err != nil {
		found = append(found, s.judgeMDS())
	}
	for _, m := range s.MDS {
		if p := s.judgeMember(m); p.What != "" && s.Err == nil {
			p.Since = m.since
			found = append(found, p)
		}
	}
	strangers := s.judgeStrangers()
	found = append(found, strangers...)
	for _, c := range s.Chunkservers {
		if p := s.judgeChunkserver(c); p.What != "" {
			found = append(found, p)
		}
		if c.UnreachedBy != "" && c.State != stateDown {
			found = append(found, Problem{
				What: fmt.Sprintf("chunkserver %s gives no answer to %s", c.ID, gatewayName(c.UnreachedBy)), Since: c.UnreachedSince,
				Means: "other chunkservers lead for that gateway; if one of them fails too, its reads and writes may wait",
				Do:    "check the network from there to " + c.Address,
			})
		}
	}
	if s.Err == nil && len(s.Copysets) == 0 && len(strangers) == 0 {
		found = append(found, s.judgeEmpty())
	}
	return append(found, s.judgeCopysets()...)
}

// judgeEmpty describes a cluster without copysets.
func (s *Status) judgeEmpty() Problem {
	p := Problem{
		What: "there are no copysets: they are made when enough chunkservers have joined", Means: "nothing can be written",
		Do: "start more chunkservers, or have more machines join; if the cluster had volumes, the MDS has lost its metadata: `curve-nbd mds rebuild --help`",
	}
	if s.notes.Awaited != "" {
		p.What = "there are no copysets: the MDS waits for " + s.notes.Awaited
	}
	return p
}

// allDown says that all servers are on this machine, and have ended.
func (s *Status) allDown() bool {
	runs := func(c Chunkserver) bool { return c.State != stateDown && c.State != string(backend.ServerRetired) }
	return s.Err != nil && len(s.Chunkservers) > 0 && !slices.ContainsFunc(s.Chunkservers, runs) &&
		!slices.ContainsFunc(s.MDS, func(m MDS) bool { return m.State != stateDown })
}

// stranger says that the MDS does not know a chunkserver that has data.
func (s *Status) stranger(c Chunkserver) bool {
	return s.Err == nil && c.State == stateUnknown && c.Copysets > 0
}

// judgeStrangers finds an MDS that has lost its metadata, or was started on an empty directory.
func (s *Status) judgeStrangers() []Problem {
	var ids []string
	address := ""
	for _, c := range s.Chunkservers {
		if s.stranger(c) {
			ids = append(ids, c.ID)
			address = cmp.Or(address, c.Address)
		}
	}
	if len(ids) == 0 {
		return nil
	}
	return []Problem{{
		What:  fmt.Sprintf("the MDS does not know %s, which have data: its metadata are lost, or of another cluster", strings.Join(ids, ", ")),
		Means: "volumes on them cannot be opened; the data is there, and chunkservers keep a copy of the metadata",
		Do:    fmt.Sprintf("stop the MDS, and make its directory anew: `curve-nbd mds rebuild --chunkserver %s --data-dir DIR`", address),
	}}
}

// gatewayName describes the owner of a volume. The name that a gateway has by default says what it is.
func gatewayName(owner string) string { return "gateway " + strings.TrimPrefix(owner, "gateway ") }

func (s *Status) judgeMDS() Problem {
	p := Problem{
		What: fmt.Sprintf("no MDS answers (%v)", s.Err), Since: s.away,
		Means: "open volumes work, but the first write to each GiB waits; nothing can be opened or created; what is shown is what the chunkservers say",
		Do:    "start the MDS, or mend the network to it; if most MDS are lost for good, `curve-nbd mds restore --help`; if all are, `curve-nbd mds rebuild --help`",
	}
	if i := slices.IndexFunc(s.MDS, func(m MDS) bool { return m.State == stateDown }); i >= 0 {
		p.Do = "curve-nbd cluster start " + s.MDS[i].ID
	}
	return p
}

// judgeMember looks at one MDS while another one, or this one, serves.
func (s *Status) judgeMember(m MDS) Problem {
	isOld := func(m MDS) bool { return strings.Contains(m.Trouble, "accept-restore") }
	switch {
	case m.State == stateDown && slices.ContainsFunc(s.MDS, isOld):
		return Problem{
			What: fmt.Sprintf("MDS %s is down", m.ID), Means: "it may have newer metadata than the others, which are an older copy",
			Do: "start it again before `curve-nbd mds accept-restore`: it says whether it has, and how to get them back",
		}
	case m.State == stateDown:
		return Problem{
			What: fmt.Sprintf("MDS %s is down", m.ID), Means: "nothing yet: the others have all metadata, and one of them serves",
			Do: fmt.Sprintf("start it again; if it is lost for good, `curve-nbd mds remove %s`, and have another one join", m.ID),
		}
	case m.State == stateJoining:
		return Problem{
			What:  fmt.Sprintf("MDS %s has no vote yet", m.ID),
			Means: "it has a copy of the metadata, but cannot take over: only an odd number votes", Do: "have another MDS join",
		}
	case m.Trouble != "":
		return Problem{
			What: fmt.Sprintf("MDS %s: %s", m.ID, m.Trouble), Means: "open volumes work; the metadata are as safe as the MDS that are well",
			Do: "mend what it says",
		}
	}
	return Problem{}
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
	return cmp.Or(strings.Join(all, ", "), "what cannot be read")
}

// awaitsData says whether a chunkserver has damaged blocks that a peer which does not answer may still have. It lists
// blocks as lost only when all peers have answered.
func (s *Status) awaitsData(c Chunkserver) bool {
	return c.onlyLostData && !c.Silent && !slices.ContainsFunc(s.Copysets, func(g Copyset) bool { return len(g.lost[c.ID]) > 0 })
}

// makeSpace is what helps a chunkserver that is full.
const makeSpace = "replicas move to chunkservers with space: add one in its zone; or trim, or `curve-nbd volume rm --purge` (the recycle bin takes space too)"

// noNewChunks is what it means that a chunkserver is full, or nearly.
const noNewChunks = "new chunks go to other copysets if there are any; where a second server is as full, the first write to a GiB of a volume fails"

func (c Chunkserver) isFull() bool { return strings.Contains(c.Trouble, "disk full") }

func (s *Status) judgeChunkserver(c Chunkserver) Problem {
	p := Problem{Since: c.Since}
	switch {
	case c.State == string(backend.ServerRetired):
		return Problem{}
	case c.MaintainedUntil != "":
		p.What = fmt.Sprintf("chunkserver %s is in maintenance until %s", c.ID, c.MaintainedUntil)
		if c.Silent {
			p.What += ", and away"
		} else {
			p.Since = "" // that of some trouble
		}
		p.Do = fmt.Sprintf("nothing; when it is back earlier, `curve-nbd chunkserver maintain %s --for 0`", c.ID)
	case c.State == stateDown:
		p.What, p.Do = fmt.Sprintf("chunkserver %s is down", c.ID), "curve-nbd cluster start "+c.ID
	case s.stranger(c):
		return Problem{}
	case c.State == stateUnknown && s.Err == nil:
		p.What, p.Do = fmt.Sprintf("chunkserver %s is not known to the MDS", c.ID), "see its log"
	case s.awaitsData(c):
		p.What = fmt.Sprintf("chunkserver %s is %s: %s", c.ID, c.State, c.Trouble)
		p.Means = "reads of these blocks wait; all other data is served"
		p.Do = "bring back the chunkserver that it waits for: the blocks are lost if that one is given up"
		return p
	case c.onlyLostData && !c.Silent:
		p.What = fmt.Sprintf("chunkserver %s is %s: %s", c.ID, c.State, c.Trouble)
		p.Means = "these blocks are lost, and reading them fails; all other data is served"
		p.Do = "write anew " + s.lostOn(c.ID) + "; remove the snapshots that cannot be read there; another chunkserver does not help"
		return p
	case c.Trouble != "" && !c.Silent:
		p.What = fmt.Sprintf("chunkserver %s is %s: %s", c.ID, c.State, c.Trouble)
		p.Do = fmt.Sprintf("mend it, or `curve-nbd chunkserver retire %s`", c.ID)
		if strings.Contains(c.Trouble, "`curve-nbd ") {
			p.Do = "do what it says" // its replica may be the only good one
		} else if c.isFull() {
			p.Do = makeSpace
		}
	case c.State == string(backend.ServerRetiring):
		p.What = fmt.Sprintf("chunkserver %s is retiring", c.ID)
		p.Do = "wait; its replicas need as many other chunkservers with space"
	case c.State == string(backend.ServerOnline) && c.filled > backend.NoChunks:
		return Problem{
			What:  fmt.Sprintf("chunkserver %s is %.0f %% full", c.ID, 100*c.filled),
			Means: noNewChunks, Do: makeSpace,
		}
	case c.State == string(backend.ServerOnline) || c.State == stateUnknown:
		return Problem{}
	case s.leadsUnheard(c.ID):
		p.What = fmt.Sprintf("chunkserver %s runs, but does not report to the MDS", c.ID)
		p.Do = "check the network between it and the serving MDS, and see its log"
	case c.Waits:
		p.What = fmt.Sprintf("chunkserver %s fell silent together with many others: its replicas are not made again yet", c.ID)
		p.Do = "start them again; if they are lost for good, `curve-nbd cluster repair --go`"
	default:
		p.What = fmt.Sprintf("chunkserver %s is %s", c.ID, c.Condition())
		p.Do = fmt.Sprintf("start it again; if it is lost for good, start another one, then `curve-nbd chunkserver forget %s`", c.ID)
	}
	held, unsure := 0, slices.ContainsFunc(s.Chunkservers, s.awaitsData)
	for _, g := range s.Copysets {
		if slices.Contains(g.Peers, c.ID) || slices.Contains(g.voters, c.ID) {
			held++
			unsure = unsure || g.Leader == "" || slices.ContainsFunc(g.Replicas, func(r Replica) bool { return r.ID != c.ID && r.BehindSince != "" })
		}
	}
	switch {
	case held == 0 && s.Err != nil: // all replicas of its copysets may be silent
		p.Means = "no server that answers knows what it holds"
	case held == 0 && c.Silent && c.Copysets > 0: // the count is from its last report
		p.Means = fmt.Sprintf("it holds no data that is still needed: other chunkservers have replaced its replicas (copysets: %d)", c.Copysets)
	case held == 0:
		p.Means = "it holds no data"
	case unsure && (c.Silent || c.State == stateDown):
		p.Means = fmt.Sprintf("one replica less of its data (copysets: %d)", held)
	case c.Silent || c.State == stateDown:
		p.Means = fmt.Sprintf("one replica less of its data (copysets: %d); the other replicas have all of it", held)
	case c.State == string(backend.ServerRetiring):
		p.Means = fmt.Sprintf("all data is safe; replicas that are still on it: %d", held)
	default:
		p.Means = fmt.Sprintf("its data (copysets: %d) is on others too, which lead if they can", held)
		if c.isFull() {
			p.Means += "; " + noNewChunks
		}
	}
	return p
}
