package replicated

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// An MDS of another raft group may answer at the address of a member. Clients would then reach both groups, so one of
// them has to end:
//
//	who answers at that address                    who ends
//	a new cluster without copysets (a lost disk)   the new cluster
//	this cluster, with restored metadata           this group

// missEvery is how often this member asks who is at the address of a member to which it has no link.
const missEvery = 500 * time.Millisecond

// restoredRivalGrace is how long a group with a leader tolerates a restored MDS before it ends. If the chunkservers stay with
// this group, the restored MDS ends first.
const restoredRivalGrace = 10 * time.Second

// runMissing checks whether a later group of this cluster answers at the address of a missing member, and then ends
// this member.
func (m *Member) runMissing() {
	var diverged onsets
	for range waits.Ticks(m.life, missEvery) {
		book := m.addresses.override(addressesOf(m.node.Configuration()))
		for id, address := range book {
			if id == m.self.ID || m.net.Linked(id) {
				continue
			}
			ctx, cancel := context.WithTimeout(m.life, m.times.Step)
			who, err := m.askWho(ctx, address, &pb.WhoRequest{Cluster: m.self.Cluster, Expected: uint32(id)})
			cancel()
			var replaced error
			if err == nil {
				replaced = m.checkReplaced(book, address, who)
			}
			diverged.note(problem.MDSDiverged, id, replaced != nil)
			if leader, _ := m.node.Leader(); replaced != nil && (leader == 0 || time.Since(diverged.All()[id].Since) >= restoredRivalGrace) {
				m.fail(replaced)
				return
			}
		}
	}
}

// checkReplaced returns an error if the answer is from a later group of this cluster. Member ids only grow, so all ids
// of such a group are above this member's and those in book.
func (m *Member) checkReplaced(book map[backend.ServerID]string, address string, who *pb.MemberList) error {
	newest := m.self.ID
	for id := range book {
		newest = max(newest, id)
	}
	known := func(one *pb.Member) bool { return backend.ServerID(one.GetId()) <= newest }
	if who.GetCluster() != m.self.Cluster || len(who.GetMembers()) == 0 || slices.ContainsFunc(who.GetMembers(), known) {
		return nil
	}
	return fmt.Errorf("%w: the cluster goes on without this MDS: it was removed, or the metadata were restored or rebuilt. "+
		"Keep this directory, and start it on a new one, with --join %s", backend.ErrInvalid, address)
}

// failIfDisplacingMember ends this member if it is a new, unused cluster of one MDS at an address where another cluster expects a
// member.
func (m *Member) failIfDisplacingMember(r *pb.WhoRequest) {
	if r.GetExpected() == 0 || r.GetCluster() == m.self.Cluster || len(m.memberAddresses()) > 1 || !m.unused() {
		return
	}
	m.fail(fmt.Errorf("%w: it has begun a new cluster, but the MDS of cluster %.40q expect mds%d at %s. Give it that one's directory, whose disk may not be mounted; "+
		"if that is lost, use `curve-nbd mds remove mds%[3]d`, move this one away, and start with --join and the address of another MDS "+
		"(after `cluster init`: delete /etc/curve/servers/mds.yaml too, and run `cluster join`)",
		backend.ErrExists, r.GetCluster(), r.GetExpected(), m.opts.Address))
}

// unused says that the cluster has never had a copyset, and so no data.
func (m *Member) unused() bool {
	if m.used.Load() {
		return false
	}
	copysets, err := read(m.life, m, store.CopysetIDs.Last)
	if copysets > 0 {
		m.used.Store(true)
	}
	return err == nil && copysets == 0
}

// replacedKey is set in a directory whose cluster has gone on with another group.
var replacedKey = []byte("replaced")

// GiveUp ends this member for good, because another group leads its cluster. It records that in the directory.
// Otherwise the member would be restarted until the other group is away for a moment, and would then replace it.
func (m *Member) GiveUp(why error) {
	m.fail(errors.Join(m.adviseReplaced(why), m.entries.Set(replacedKey, []byte{1})))
}

func (m *Member) checkGivenUp() error {
	if _, err := m.entries.Get(replacedKey); err != nil {
		return nil
	}
	return m.adviseReplaced(fmt.Errorf("%w: the chunkservers were seen to follow another MDS of this cluster", backend.ErrExists))
}

func (m *Member) adviseReplaced(why error) error {
	return fmt.Errorf("%w. If that one has all volumes, keep this directory, and start this MDS on a new one, with --join and its address. "+
		"To go on from this one instead, stop the other, and use `curve-nbd mds restore %s --data-dir NEW`", why, m.dir)
}
