package replicated

import (
	"context"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
)

// trailingLogs is how many entries are left when the log is cut, for followers that are a little
// behind.
const trailingLogs = 128

func (m *Member) startRaft() error {
	if err := m.snaps.open(m.entries); err != nil {
		return err
	}
	if dropped, err := raftnode.Align(m.entries, m.snaps.newest()); err != nil {
		return err
	} else if dropped {
		m.log.Info("dropped a log that the raft snapshot had left behind")
	}
	m.applied.Store(m.state.Mark().Index)
	if cut := m.snaps.newest(); cut != nil {
		m.applied.Store(max(m.applied.Load(), cut.Index))
	}
	if err := m.checkHistory(); err != nil {
		return err
	}
	if err := m.adoptScale(); err != nil {
		return fmt.Errorf("store the time scale: %w", err)
	}
	n, err := raftnet.Start(m.netOptions())
	if err != nil {
		return err
	}
	m.net = n
	m.addresses.publish = m.net.SetAddresses
	m.addresses.configure(m.self.Peers)
	m.links = m.net.Group(groupID, m.entries)
	m.node = raftnode.New(raftnode.Options{
		Group: groupID, Self: m.self.ID, Times: m.times, Trailing: trailingLogs,
		Machine: fsm{m}, Log: timedLog{m.entries, &m.reading}, Snapshots: &m.snaps, Links: m.links,
		Role: &role{Member: m}, Drain: m.takeProposing, Applied: m.applied.Load, Moves: markedMoves,
		Configured: m.configured, Failed: m.logFailed, Logger: memberLogger(m.log), LogEndOf: m.logEndOf,
	})
	m.links.OnClaim(m.node.Claimed)
	if err := m.node.Start(); err != nil {
		return err
	}
	if m.node.Alone() {
		m.links.Stand()
	}
	return nil
}

// logEndOf implements raftnode.Options.LogEndOf.
func (m *Member) logEndOf(ctx context.Context, id backend.ServerID) (backend.LogPosition, error) {
	who, err := m.askWho(ctx, m.memberAddresses()[id], &pb.WhoRequest{})
	if err == nil && (who.GetCluster() != m.self.Cluster || who.GetSelf() != uint32(id) || who.GetLastIndex() == 0) {
		err = fmt.Errorf("%w: MDS %d has not said where its log ends", backend.ErrUnreachable, id)
	}
	return backend.LogPosition{Term: who.GetLastTerm(), Index: who.GetLastIndex()}, err
}

// scaleKey is the key in the log for the time scale of the last run. It is missing if the scale has always been 1.
var scaleKey = []byte("time-scale")

func (m *Member) adoptScale() error {
	stored, _ := m.entries.GetUint64(scaleKey) // it fails only if there is none
	last, next := timing.Scale(stored).Valid(), timing.Scale(m.opts.TimeScale).Valid()
	if last == next {
		return nil
	}
	last.Outwait(next)
	return m.entries.SetUint64(scaleKey, uint64(next))
}

// logFailed fails the member, unless Close has caused the error.
func (m *Member) logFailed(err error) {
	if m.life.Err() == nil {
		m.fail(err)
	}
}

// configured tells the links where the members are.
func (m *Member) configured(conf raft.Configuration) {
	if len(conf.Servers) > 0 {
		m.addresses.configure(addressesOf(conf))
	}
}

// addressesOf is where clients and the others reach each member.
func addressesOf(c raft.Configuration) map[backend.ServerID]string {
	book := make(map[backend.ServerID]string, len(c.Servers))
	for _, s := range c.Servers {
		book[raftnet.ParsePeer(s.ID)] = string(s.Address)
	}
	return book
}

// memberAddresses returns the present address of each member. Before there is a configuration, it returns the addresses from the
// time of joining.
func (m *Member) memberAddresses() map[backend.ServerID]string {
	if m.node != nil {
		if conf := m.node.Configuration(); len(conf.Servers) > 0 {
			book := m.addresses.override(addressesOf(conf))
			if _, isMember := book[m.self.ID]; isMember {
				book[m.self.ID] = m.opts.Address
			}
			return book
		}
	}
	return m.self.Peers
}
