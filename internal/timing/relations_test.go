package timing_test

import (
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/volume"
)

// relation says that one time must not exceed another, or else what would go wrong.
type relation struct {
	short, long time.Duration
	otherwise   string
}

func check(t *testing.T, of string, relations func(timing.Scale) []relation) {
	for s := timing.Scale(1); s <= timing.MaxScale; s++ {
		for _, r := range relations(s) {
			if r.short > r.long {
				t.Errorf("%s at scale %d: %v is more than %v, so %s", of, s, r.short, r.long, r.otherwise)
			}
		}
	}
}

func TestTimesOfRaftFitTogether(t *testing.T) {
	for name, times := range map[string]func(timing.Scale) timing.Raft{"copysets": timing.Scale.Copyset, "the MDS": timing.Scale.MDS} {
		check(t, name, func(s timing.Scale) []relation {
			r := times(s)
			return []relation{
				{r.Lease * 11 / 10, r.Promise, "a follower with a fast clock votes while the leader still reads"},
				{r.Lease, s.Stretch(times(1).Lease), "a leader counts too much of a promise of another scale"},
				{r.Promise + r.Ping, r.Suspect, "followers campaign while their promises hold back the votes"},
				{r.Suspect + r.Stagger, r.Heartbeat, "the library starts elections out of turn"},
				{2*r.Ping + r.RoundTrip, r.Lease, "one lost ping ends the lease"},
				{r.Rest + 2*r.Ping, times(1).Suspect, "a peer of any scale suspects an idle leader"},
				{2*r.Stagger + r.RoundTrip, r.StandAgain, "a candidate stands again before the others have had their turn"},
				{r.Promise, r.Ask, "a second follower is forced to campaign before the first can have got a vote"},
				{5 * r.RoundTrip, r.Ask, "an urgent transfer cannot probe, drain, release, order and hold an election"},
				{r.Promise + r.RoundTrip, r.Step, "a vote is dropped while a promise holds it back"},
				{r.Suspect + r.StandAgain + r.Ask, r.Step, "a call gives up on an ordinary failover"},
				{2 * r.Step, r.Transfer, "a transfer is cut off between its two waits"},
				{r.Heartbeat, r.Stall, "a leader without a quorum forces an election before raft has deposed it"},
				{2*r.Stall + r.Ask, r.Standstill, "a server that is only busy ends the back-off"},
				{2 * r.Unready, r.Stranded, "an election is forced where a transfer would do"},
				{r.Heartbeat + r.Lease, r.Unserved, "a lease that lapses once moves the leadership"},
				{3 * r.Ask, r.Moves.First, "the ladder takes longer than the pause between two moves"},
			}
		})
	}
}

func TestTimesOfClientsFitThoseOfServers(t *testing.T) {
	check(t, "clients", func(s timing.Scale) []relation {
		r, mds, v, g, trip := s.Copyset(), s.MDS(), s.Volume(), s.Gateway(), s.RoundTrip()
		return []relation{
			{4 * trip, v.Try, "a write that waits behind one other makes its volume search for the leader"},
			{v.Try, r.Suspect, "a volume begins to search only after the election"},
			{r.Suspect + r.StandAgain + v.Try, v.Claim, "a volume makes a claim during an ordinary failover"},
			{r.Stall, v.Claim, "a stuck leader gives way to a claimant, and not to the best follower"},
			{r.Transfer + trip, v.Claiming, "a client gives up on a claim that is being carried out"},
			{r.Standstill, v.Call, "calls to a server that is only busy time out"},
			{6 * trip, v.Pause, "changes go on between the two steps of a snapshot, which fails"},
			{2 * v.Pause, v.Cut, "the MDS gives up on a snapshot that can still succeed"},
			{v.Cut + 2*trip, g.Call, "the caller never hears which copyset holds a snapshot up"},
			{4 * trip, g.Hedge, "every change of metadata starts a search for the leading MDS"},
			{4 * trip, g.Who, "a new connection with TLS gets no answer"},
			{4 * trip, g.Glance, "the same happens to a glance"},
			{mds.LeastTerm, g.Call, "a new MDS drops the first claim"},
			{mds.Step + g.Hedge + g.Who, g.Renew, "a failover of the MDS fails a renewal"},
			{backend.MultipathHeartbeat + trip, g.Gap, "the ordinary time between two questions counts as a pause"},
			{backend.MultipathHeartbeat + 3*trip, g.Gone, "a live owner cannot replace a broken connection in time"},
			{g.Gap + trip, g.Gone, "one pause of the MDS deposes an owner"},
			{2 * g.Gone, g.Silent, "silence counts almost as much as a broken connection"},
		}
	})
}

func TestExportedDefaultsAreTheTimesOfScale1(t *testing.T) {
	if v := timing.Scale(0).Volume(); v.Try != volume.DefaultTryTimeout || v.Pause != backend.SnapshotPause {
		t.Errorf("%+v", v)
	}
}
