package replicated

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
)

// identity says which member a directory is. It is stored in the raft log, so that a directory that has lost its log,
// and with it its votes, cannot act as that member.
type identity struct {
	ID      backend.ServerID `json:"id"`
	UUID    string           `json:"uuid"`
	Cluster string           `json:"cluster"`
	// Address is where it ran last.
	Address string `json:"address"`
	// Peers are the addresses of the members when this one joined. It needs them at its first start, when it has no
	// raft configuration yet.
	Peers map[backend.ServerID]string `json:"peers,omitempty"`
}

var (
	identityKey = []byte("member")
	// uuidKey has the uuid of a directory that is joining and has no id yet.
	uuidKey = []byte("uuid")
)

// identify loads the member's identity. A directory without one joins or founds a group.
func (m *Member) identify(ctx context.Context) error {
	if err := m.raftLog.Damaged()[groupID]; err != nil {
		return fmt.Errorf("the log of this MDS is damaged, it must not vote any more: %w", err)
	}
	if err := m.checkGivenUp(); err != nil {
		return err
	}
	known, err := m.entries.Get(identityKey)
	switch mark := m.state.Mark(); {
	case err == nil:
		if err := json.Unmarshal(known, &m.self); err != nil || m.self.ID == 0 {
			return fmt.Errorf("%w: identity %q of the MDS: %v", backend.ErrChecksum, known, err)
		}
		return m.checkNeighbours(ctx)
	case mark.Index > 1:
		return fmt.Errorf("%w: its log is missing: put the directory %s back if you can. %s", backend.ErrInvalid, LogName, toReplace)
	case len(m.opts.Join) > 0 && mark.Index == 0:
		if restored, err := store.Read(ctx, m.state, store.GetRestored); err != nil || restored == nil {
			return m.joinNew(ctx)
		}
		if err := m.checkOthersStopped(ctx); err != nil {
			return err
		}
	}
	return m.found()
}

// checkOthersStopped lets restored metadata start with the settings of the lost MDS, whose Options.Join names the
// former group. It fails if one of those members answers. It cannot wait for silent ones, because their machines may be
// lost. A silent member that still runs ends when it meets this MDS.
func (m *Member) checkOthersStopped(ctx context.Context) error {
	for _, address := range m.opts.Join {
		asking, cancel := context.WithTimeout(ctx, m.times.Step)
		_, err := m.askWho(asking, address, nil)
		if asking.Err() != nil && address != m.opts.Address {
			m.log.Warn("a former MDS neither answers nor refuses: make sure that it is stopped", "at", address)
		}
		cancel()
		if err == nil {
			return fmt.Errorf("%w: it holds restored metadata, but the MDS at %s still runs: stop that MDS, or keep this directory and join it with a new one", backend.ErrInvalid, address)
		}
	}
	return ctx.Err()
}

// found makes this the only member of a new group. It writes the file first and then the log, so that it can be
// repeated after a crash at any point.
func (m *Member) found() error {
	founder, err := m.state.Found(rand.Text())
	if err != nil {
		return err
	}
	m.self = identity{ID: founder.ID, UUID: founder.UUID}
	m.self.Cluster, err = store.Read(m.life, m.state, store.ClusterID)
	if err != nil {
		return err
	}
	first := raft.Configuration{Servers: []raft.Server{{ID: raftnet.PeerID(founder.ID), Address: raft.ServerAddress(m.opts.Address)}}}
	if last, err := m.entries.LastIndex(); err != nil {
		return err
	} else if last == 0 {
		entry := raft.Log{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(first)}
		if err := m.entries.SetUint64([]byte(raftnode.KeyTerm), 1); err != nil {
			return err
		}
		if err := m.entries.StoreLog(&entry); err != nil {
			return err
		}
		if err := m.entries.WaitDurable(1); err != nil {
			return err
		}
	}
	return m.setIdentity()
}

func (m *Member) setIdentity() error {
	m.self.Address = m.opts.Address
	b, err := json.Marshal(m.self)
	if err != nil {
		return err
	}
	return m.entries.Set(identityKey, b)
}

// checkNeighbours refuses to start if this member already runs at its former address. It also refuses if this cluster
// has no data, and Options.Join names an MDS of another cluster that has. In all other cases a foreign MDS is ignored:
// it may be a member that has lost its directory, while this one has the only metadata. Addresses that do not answer
// are ignored too.
func (m *Member) checkNeighbours(ctx context.Context) error {
	asking, cancel := context.WithTimeout(ctx, m.times.Step)
	defer cancel()
	for _, address := range m.opts.Join {
		if address == m.opts.Address {
			continue
		}
		who, err := m.askWho(asking, address, nil)
		if err != nil || who.GetCluster() == m.self.Cluster {
			continue
		}
		if m.unused() && !who.GetUnused() {
			return fmt.Errorf("%w: it is an MDS of cluster %s, which has no data, and the one at %s is of cluster %s: to join that one, keep this directory and give a new one",
				backend.ErrInvalid, m.self.Cluster, address, who.GetCluster())
		}
		m.log.Warn("ignoring an MDS of another cluster: if it should be a member of this one, check that its disk is mounted", "at", address, "cluster", who.GetCluster())
	}
	if m.self.Address == m.opts.Address {
		return nil
	}
	asking, cancel = context.WithTimeout(ctx, m.times.Step) // a silent neighbour must not use up the time of this question
	defer cancel()
	who, err := m.askWho(asking, m.self.Address, nil)
	if err == nil && who.GetCluster() == m.self.Cluster && backend.ServerID(who.GetSelf()) == m.self.ID {
		return fmt.Errorf("%w: mds%d runs at %s already, so this is a copy of its directory: to add an MDS, give it a new one",
			backend.ErrExists, m.self.ID, m.self.Address)
	}
	return m.setIdentity()
}

// joinNew makes this directory a new member of a group: it gets an id, copies the file, and stores its identity.
// runJoin then obtains its vote.
func (m *Member) joinNew(ctx context.Context) error {
	if empty, err := m.state.Empty(); err != nil {
		return err
	} else if !empty {
		return fmt.Errorf("%w: it holds the metadata of another cluster or machine: to join, keep this directory and give a new one", backend.ErrInvalid)
	}
	if !slices.ContainsFunc(m.opts.Join, func(address string) bool { return address != m.opts.Address }) {
		return fmt.Errorf("%w: it is empty, and there is no other MDS to join: mount its disk. If the metadata are lost, see `curve-nbd mds rebuild --help`; "+
			"`curve-nbd mds init` begins a new cluster", backend.ErrInvalid)
	}
	uuid, err := m.entries.Get(uuidKey)
	if err != nil {
		uuid = []byte(rand.Text())
		if err := m.entries.Set(uuidKey, uuid); err != nil {
			return err
		}
	}
	m.log.Info("joining the other MDS", "at", m.opts.Join)
	reply, err := m.askToJoin(ctx, m.opts.Join, string(uuid), false)
	for said := ""; err != nil; reply, err = m.askToJoin(ctx, m.opts.Join, string(uuid), false) {
		if final(err) || ctx.Err() != nil {
			return fmt.Errorf("join the MDS at %q: %w", m.opts.Join, err)
		}
		if err.Error() != said {
			said = err.Error()
			m.log.Warn("waiting for the other MDS, to join them", "at", m.opts.Join, "err", err)
		}
		waits.Sleep(ctx, joinEvery)
	}
	m.self = identity{ID: backend.ServerID(reply.GetId()), UUID: string(uuid), Cluster: reply.GetCluster(), Peers: map[backend.ServerID]string{}}
	for _, p := range reply.GetMembers() {
		m.self.Peers[backend.ServerID(p.GetId())] = p.GetAddress()
	}
	if err := m.pull(ctx, 1); err != nil {
		return fmt.Errorf("copy the metadata: %w", err)
	}
	cluster, err := store.Read(ctx, m.state, store.ClusterID)
	if err == nil && cluster != m.self.Cluster {
		err = fmt.Errorf("%w: the metadata are of cluster %q, expected %q", backend.ErrInvalid, cluster, m.self.Cluster)
	}
	return errors.Join(err, m.setIdentity())
}
