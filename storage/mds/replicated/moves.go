package replicated

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

// The addresses of the members are in the raft configuration, which only a leader can change. If a majority has moved,
// there is no leader until they find each other. So a member without a leader announces its id and address at every
// address that it knows, such as those of Options.Join, and learns the same from each answer. What the members learn
// overrides the configuration, in memory, until a leader has stored it. Votes and logs stay as they are, so a move
// needs no restore. It is enough that the known addresses connect all members indirectly.

// seekEvery is how often a member without a leader looks for the others.
const seekEvery = time.Second

// addressBook says where the members are.
type addressBook struct {
	mu sync.Mutex // guards all below, and orders the calls of publish
	// configured has the addresses of the newest configuration.
	configured map[backend.ServerID]string
	// moved has the members that were heard elsewhere, since the configuration last changed their address.
	moved   map[backend.ServerID]string
	publish func(map[backend.ServerID]string)
}

// placeholderAddress returns a placeholder address for a member that has moved, and whose old address another member now has.
func placeholderAddress(id backend.ServerID) string { return fmt.Sprintf("mds%d.invalid:0", id) }

func (b *addressBook) configure(addresses map[backend.ServerID]string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	maps.DeleteFunc(b.moved, func(id backend.ServerID, _ string) bool {
		return addresses[id] != b.configured[id] && addresses[id] != placeholderAddress(id)
	})
	b.configured = addresses
	b.publish(b.overrideLocked(addresses))
}

// move notes where a member is, and reports whether that is news.
func (b *addressBook) move(id backend.ServerID, address string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if known, isMember := b.overrideLocked(b.configured)[id]; !isMember || known == address {
		return false
	}
	if b.moved == nil {
		b.moved = map[backend.ServerID]string{}
	}
	b.moved[id] = address
	b.publish(b.overrideLocked(b.configured))
	return true
}

// override returns a copy of the addresses of a configuration, with those of the members that have moved.
func (b *addressBook) override(addresses map[backend.ServerID]string) map[backend.ServerID]string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.overrideLocked(addresses)
}

func (b *addressBook) overrideLocked(addresses map[backend.ServerID]string) map[backend.ServerID]string {
	addresses = maps.Clone(addresses)
	for id, address := range b.moved {
		if _, isMember := addresses[id]; isMember {
			addresses[id] = address
		}
	}
	return addresses
}

// heardAt records the address that a member announces. It ignores the announcement while a link to that member is open,
// because the sender must then run on a copy of its directory.
func (m *Member) heardAt(cluster string, id backend.ServerID, address string) {
	if cluster == m.self.Cluster && id != m.self.ID && !unspecified(address) && !m.net.Linked(id) && m.addresses.move(id, address) {
		m.log.Info("an MDS has another address", "mds", uint32(id), "address", address)
	}
}

// runSeek looks for the other members while there is no leader, or the configuration has an old address of this one.
func (m *Member) runSeek() {
	for range waits.Ticks(m.life, seekEvery) {
		configured := addressesOf(m.node.Configuration())
		if leader, _ := m.node.Leader(); len(configured) > 1 && (leader == 0 || configured[m.self.ID] != m.opts.Address) {
			asked := slices.Concat(m.opts.Join, m.Others())
			if former := configured[m.self.ID]; former != "" && former != m.opts.Address { // another member may have it now
				asked = append(asked, former)
			}
			m.announceAddress(slices.DeleteFunc(m.announceAddress(asked), func(address string) bool { return slices.Contains(asked, address) }))
		}
	}
}

// announceAddress tells the MDS at these addresses where this member is. It returns the addresses that they know.
func (m *Member) announceAddress(addresses []string) (known []string) {
	ctx, cancel := context.WithTimeout(m.life, m.times.Step)
	defer cancel()
	lists := waits.Gather(slices.Compact(slices.Sorted(slices.Values(addresses))), func(address string) ([]string, bool) {
		who, err := m.askWho(ctx, address, &pb.WhoRequest{Cluster: m.self.Cluster, Self: uint32(m.self.ID), Address: m.opts.Address})
		if err != nil || who.GetCluster() != m.self.Cluster {
			return nil, false
		}
		m.heardAt(who.GetCluster(), backend.ServerID(who.GetSelf()), who.GetAddress())
		return each.Map(who.GetMembers(), (*pb.Member).GetAddress), true
	})
	return slices.Concat(slices.Collect(maps.Values(lists))...)
}

// vacate replaces an address in the configuration by a placeholder, because its member has moved and newcomer now has
// it. Raft refuses two members with one address, so two that have swapped theirs would otherwise wait for each other.
// The caller holds m.members.
func (m *Member) vacate(address string, newcomer backend.ServerID) error {
	for _, s := range m.node.Configuration().Servers {
		id := raftnet.ParsePeer(s.ID)
		if id == newcomer || string(s.Address) != address {
			continue
		}
		if s.Suffrage == raft.Voter {
			return membersError(m.node.AddVoter(m.life, id, raft.ServerAddress(placeholderAddress(id))))
		}
		return membersError(m.node.AddLearner(m.life, id, raft.ServerAddress(placeholderAddress(id))))
	}
	return nil
}
