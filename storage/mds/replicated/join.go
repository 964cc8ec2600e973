package replicated

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

const (
	// joinEvery is how often a member without a vote asks for one.
	joinEvery = 500 * time.Millisecond
	// orphanAfter is the time without a leader after which a member asks whether it was removed.
	orphanAfter = 5 * time.Second
	// learnerLag is how many entries a learner may lack when it gets its vote.
	learnerLag = 256
	// maxMembers is more than anybody needs: each commit waits for a majority.
	maxMembers = 7
)

// askToJoin asks the leader to add this member. It tries the addresses in at, and follows their redirections to the
// leader.
func (m *Member) askToJoin(ctx context.Context, at []string, uuid string, started bool) (reply *pb.JoinReply, err error) {
	req := &pb.JoinRequest{Uuid: uuid, Address: m.opts.Address, Started: started, Applied: m.applied.Load(), Version: version.Current}
	at = slices.DeleteFunc(slices.Clone(at), func(address string) bool { return address == m.opts.Address })
	err = fmt.Errorf("%w: no other MDS is known", backend.ErrUnreachable)
	for i := 0; i < len(at) && i < 2*maxMembers; i++ {
		short, cancel := context.WithTimeout(ctx, timing.Scale(m.opts.TimeScale).Gateway().Call)
		err = m.askMember(short, at[i], func(ctx context.Context, c pb.MembersClient) (err error) {
			reply, err = c.Join(pb.ForCluster(ctx, m.self.Cluster), req)
			return err
		})
		cancel()
		other := (*backend.OtherMDSError)(nil)
		switch {
		case errors.As(err, &other) && other.Address != "" && other.Address != m.opts.Address:
			at = append(at[:i+1], append([]string{other.Address}, at[i+1:]...)...)
		case err == nil || final(err):
			return reply, err
		}
	}
	return nil, err
}

// final reports whether the answer to a member that wants to join will stay the same.
func final(err error) bool {
	for _, why := range []error{backend.ErrInvalid, backend.ErrExists, backend.ErrNotFound, backend.ErrNotSupported} {
		if errors.Is(err, why) {
			return true
		}
	}
	return false
}

// runJoin asks the leader until this member is a voter at its present address. It also finds out whether the member was
// removed, because the others do not tell a removed member.
func (m *Member) runJoin() {
	led := time.Now()
	said := ""
	for range waits.NowAndTicks(m.life, joinEvery) {
		if leader, _ := m.node.Leader(); leader != 0 {
			led = time.Now()
		}
		if !m.settled() || time.Since(led) > orphanAfter {
			led = time.Now()
			err := m.askAgain()
			switch {
			case errors.Is(err, backend.ErrNotFound):
				m.fail(fmt.Errorf("this MDS was removed from its cluster: to join again, keep this directory and give it a new one: %w", err))
				return
			case err != nil && err.Error() != said && m.life.Err() == nil:
				said = err.Error()
				m.log.Info("asking the other MDS for a vote", "answer", err)
			}
		}
	}
}

// awaitListed waits a while until this member is in the raft configuration. A caller that undoes a start must be able
// to remove the member, without a late request to join adding it again.
func (m *Member) awaitListed(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, orphanAfter)
	defer cancel()
	for range waits.NowAndTicks(ctx, joinEvery/50) {
		if m.failure() != nil || slices.ContainsFunc(m.node.Configuration().Servers, func(s raft.Server) bool { return s.ID == raftnet.PeerID(m.self.ID) }) {
			return
		}
	}
}

// settled reports whether the group knows this member as a voter at its address.
func (m *Member) settled() bool {
	id := raftnet.PeerID(m.self.ID)
	return slices.ContainsFunc(m.node.Configuration().Servers, func(s raft.Server) bool {
		return s.ID == id && s.Suffrage == raft.Voter && string(s.Address) == m.opts.Address
	})
}

func (m *Member) askAgain() error {
	if m.servedTerm.Load() != nil { // the leader itself, at a new address
		_, err := m.join(m.life, &pb.JoinRequest{Uuid: m.self.UUID, Address: m.opts.Address, Started: true, Applied: m.applied.Load(), Version: version.Current})
		return err
	}
	var at []string
	for id, address := range m.memberAddresses() {
		if id != m.self.ID {
			at = append(at, address)
		}
	}
	for _, address := range m.opts.Join {
		if address != m.opts.Address && !slices.Contains(at, address) {
			at = append(at, address)
		}
	}
	if len(at) == 0 {
		return nil // it is alone
	}
	_, err := m.askToJoin(m.life, at, m.self.UUID, true)
	return err
}

// wantsVote reports whether a learner has asked for a vote lately.
func (m *Member) wantsVote(id backend.ServerID) bool {
	at, asked := m.learned.Load(id)
	return asked && time.Since(at.(time.Time)) < m.times.Transfer
}

// join serves a request to join, on the leader. It may be repeated.
func (m *Member) join(ctx context.Context, r *pb.JoinRequest) (*pb.JoinReply, error) {
	t := m.servedTerm.Load()
	if t == nil {
		return nil, backend.ErrClosed
	}
	m.members.Lock()
	defer m.members.Unlock()
	one, err := m.recordMember(ctx, t, r)
	if err != nil {
		return nil, err
	}
	if r.GetStarted() {
		if err := m.addToConfiguration(one.ID, r); err != nil {
			return nil, err
		}
	}
	return &pb.JoinReply{Id: uint32(one.ID), Cluster: m.self.Cluster, Members: each.Map(m.node.Configuration().Servers, memberOf)}, nil
}

// recordMember finds the member with that uuid, or gives a new one its id.
func (m *Member) recordMember(ctx context.Context, t *term, r *pb.JoinRequest) (one store.Member, err error) {
	if r.GetVersion() < version.Oldest {
		return one, version.TooOld(backend.ErrNotSupported, "this MDS")
	}
	book := m.memberAddresses()
	err = t.Update(ctx, func(tx store.Txn) error {
		sealed, err := store.HasSealedSecrets(tx)
		if err != nil {
			return err
		}
		if sealed && r.GetVersion() < version.Release6 {
			return fmt.Errorf("%w: the cluster has sealed secrets or locks, which an MDS needs 0.6.0 for: upgrade this one", backend.ErrNotSupported)
		}
		all, err := store.Members(tx)
		if err != nil {
			return err
		}
		if i := slices.IndexFunc(all, func(one store.Member) bool { return one.UUID == r.GetUuid() }); i >= 0 {
			one = all[i]
		} else if r.GetStarted() {
			return fmt.Errorf("%w: no MDS of this cluster has the uuid %.80q", backend.ErrNotFound, r.GetUuid())
		}
		for id, address := range book {
			if id != one.ID && unspecified(address) {
				return fmt.Errorf("%w: mds%d listens on all addresses of its machine: start it again with --advertise HOST:PORT, so that others find it", backend.ErrInvalid, id)
			}
			if address == r.GetAddress() && id != one.ID {
				return fmt.Errorf("%w: mds%d is at %s already, with another data directory: check that its disk is mounted; if that is lost, take it out first with `curve-nbd mds remove mds%d`",
					backend.ErrExists, id, address, id)
			}
		}
		if one.ID != 0 {
			return nil
		}
		if len(all) >= maxMembers {
			return fmt.Errorf("%w: the cluster has %d MDS: remove one first", backend.ErrInvalid, len(all))
		}
		one, err = store.AddMember(tx, r.GetUuid())
		return err
	})
	return one, err
}

// unspecified reports whether an address has no host at which others could connect.
func unspecified(address string) bool {
	host, _, err := net.SplitHostPort(address)
	ip := net.ParseIP(host)
	return err != nil || host == "" || ip != nil && ip.IsUnspecified()
}

// addToConfiguration adds a started member as a learner, promotes it once it has caught up, and updates its address. The caller
// holds m.members.
func (m *Member) addToConfiguration(id backend.ServerID, r *pb.JoinRequest) error {
	if err := m.vacate(r.GetAddress(), id); err != nil {
		return err
	}
	server := raft.Server{ID: raftnet.PeerID(id), Address: raft.ServerAddress(r.GetAddress())}
	servers := m.node.Configuration().Servers
	i := slices.IndexFunc(servers, func(s raft.Server) bool { return s.ID == server.ID })
	switch {
	case i < 0:
		err := membersError(m.node.AddLearner(m.life, id, server.Address))
		if err != nil {
			return err
		}
	case servers[i].Suffrage == raft.Voter:
		if servers[i].Address == server.Address {
			return nil
		}
		return membersError(m.node.AddVoter(m.life, id, server.Address))
	case servers[i].Address != server.Address:
		return membersError(m.node.AddLearner(m.life, id, server.Address))
	}
	if r.GetApplied()+learnerLag < m.applied.Load() {
		return nil // it asks again
	}
	m.learned.Store(id, time.Now())
	return m.promote()
}

// promote turns as many learners into voters as keeps the number of voters odd. An even number tolerates no more
// failures than one voter less, and loses its majority more often.
func (m *Member) promote() error {
	var ready []raft.Server
	voters := 0
	for _, s := range m.node.Configuration().Servers {
		if s.Suffrage == raft.Voter {
			voters++
		} else if m.wantsVote(raftnet.ParsePeer(s.ID)) && m.hasLog(s) {
			ready = append(ready, s)
		}
	}
	if len(ready) > 0 && (voters+len(ready))%2 == 0 {
		if len(ready) == 1 {
			return fmt.Errorf("%w: the number of voting MDS stays odd, at %d, so this MDS is a standby without a vote: join one more MDS, and both get a vote", backend.ErrBusy, voters)
		}
		ready = ready[:len(ready)-1]
	}
	for _, s := range ready {
		if !m.hasLog(s) { // it must know who has got a vote before it
			return nil
		}
		if err := membersError(m.node.AddVoter(m.life, raftnet.ParsePeer(s.ID), s.Address)); err != nil {
			return err
		}
		m.log.Info("an MDS has its vote", "mds", s.ID, "address", s.Address)
	}
	return nil
}

// hasLog reports whether a learner answers and knows the newest configuration. After its promotion, the others may need
// its vote at once.
func (m *Member) hasLog(learner raft.Server) bool {
	newest := m.node.Configuration().Servers
	ctx, cancel := context.WithTimeout(m.life, timing.Scale(m.opts.TimeScale).Gateway().Glance)
	defer cancel()
	for {
		who, err := m.askWho(ctx, string(learner.Address), nil)
		if err != nil || backend.ServerID(who.GetSelf()) != raftnet.ParsePeer(learner.ID) {
			return false
		}
		if slices.EqualFunc(who.GetMembers(), newest, sameMember) {
			return true
		}
		if !waits.Sleep(ctx, joinEvery/100) {
			return false
		}
	}
}

func sameMember(has *pb.Member, want raft.Server) bool {
	return backend.ServerID(has.GetId()) == raftnet.ParsePeer(want.ID) && has.GetVoter() == (want.Suffrage == raft.Voter)
}

// membersError wraps a failed membership change in ErrClosed, so that the client repeats it with the next leader.
func membersError(err error) error {
	if err != nil {
		return fmt.Errorf("%w: change the members: %w", backend.ErrClosed, err)
	}
	return nil
}
