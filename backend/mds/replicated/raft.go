package replicated

import (
	"math"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/copyset/raftgroup"
	"github.com/opencurve/curve-nbd/backend/copyset/raftnet"
)

// trailingLogs is how many entries are left when the log is cut, for followers that are a little
// behind.
const trailingLogs = 128

func (m *Member) raftConfig() *raft.Config {
	return &raft.Config{
		ProtocolVersion:    raft.ProtocolVersionMax,
		LocalID:            raftnet.PeerID(m.self.ID),
		HeartbeatTimeout:   m.opts.Heartbeat,
		ElectionTimeout:    m.opts.Heartbeat,
		LeaderLeaseTimeout: m.opts.Heartbeat,
		CommitTimeout:      200 * time.Millisecond,
		MaxAppendEntries:   64,
		BatchApplyCh:       true,
		ShutdownOnRemove:   false,
		TrailingLogs:       trailingLogs,
		// runWatch has the log cut.
		SnapshotInterval:         24 * time.Hour,
		SnapshotThreshold:        math.MaxUint64,
		NoSnapshotRestoreOnStart: true,
		NoLegacyTelemetry:        true,
		NotifyCh:                 m.terms.notify,
		Logger:                   raftgroup.NewLogger(memberLogger(m.log)),
	}
}

func (m *Member) startRaft() error {
	if err := m.snaps.open(m.entries); err != nil {
		return err
	}
	if dropped, err := raftgroup.Align(m.entries, m.snaps.newest()); err != nil {
		return err
	} else if dropped {
		m.log.Info("dropped a log that the raft snapshot had left behind")
	}
	m.applied.Store(m.state.Mark().Index)
	if cut := m.snaps.newest(); cut != nil {
		m.applied.Store(max(m.applied.Load(), cut.Index))
	}
	log := raftgroup.Log{LogStore: m.entries, Snapshot: m.snaps.newest}
	if err := m.checkPast(log); err != nil {
		return err
	}
	n, err := raftnet.Start(m.netOptions())
	if err != nil {
		return err
	}
	m.net = n
	m.net.SetAddresses(m.self.Peers)
	m.links = m.net.Group(groupID, m.entries)
	m.starting.Add(1)
	m.raft, err = raft.NewRaft(m.raftConfig(), fsm{m}, log, &raftgroup.Ballots{StableLog: m.entries, Hold: m.unlessUnlinked}, &m.snaps, m.links)
	m.starting.Done()
	if err != nil {
		return err
	}
	m.raft.RegisterObserver(raft.NewObserver(nil, false, m.terms.observe))
	m.links.OnElectionTimeout(m.setElectionTimeout)
	m.terms.CatchUp(m.raft)
	m.configure()
	if voters := votersOf(m.configuration()); len(voters) == 1 && voters[0] == m.self.ID {
		m.links.Stand()
	}
	return nil
}

// setElectionTimeout sets how long an election waits for votes at least.
func (m *Member) setElectionTimeout(d time.Duration) {
	conf := m.raft.ReloadableConfig()
	conf.ElectionTimeout = max(m.opts.Heartbeat, d)
	if err := m.raft.ReloadConfig(conf); err != nil {
		m.log.Error("cannot change raft's election timeout", "to", d, "err", err)
	}
}

// configuration is the newest one in the log, committed or not.
func (m *Member) configuration() raft.Configuration { return m.raft.GetConfiguration().Configuration() }

// configure tells the links who votes, and where the members are.
func (m *Member) configure() {
	conf := m.configuration()
	m.links.Configure(votersOf(conf))
	if len(conf.Servers) > 0 {
		m.net.SetAddresses(addressesOf(conf))
	}
}

func votersOf(c raft.Configuration) (voters []backend.ServerID) {
	for _, s := range c.Servers {
		if s.Suffrage == raft.Voter {
			voters = append(voters, raftnet.ParsePeer(s.ID))
		}
	}
	return voters
}

// addressesOf is where clients and the others reach each member.
func addressesOf(c raft.Configuration) map[backend.ServerID]string {
	book := make(map[backend.ServerID]string, len(c.Servers))
	for _, s := range c.Servers {
		book[raftnet.ParsePeer(s.ID)] = string(s.Address)
	}
	return book
}

// book is addressesOf the newest configuration, or what is known before there is one.
func (m *Member) book() map[backend.ServerID]string {
	if m.raft != nil {
		if conf := m.configuration(); len(conf.Servers) > 0 {
			return addressesOf(conf)
		}
	}
	return m.self.Peers
}
