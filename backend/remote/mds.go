package remote

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	// hedgeEvery is how often the other MDS are asked who leads while a call is slow. A leader that hangs would never
	// redirect the call itself.
	hedgeEvery = 50 * time.Millisecond
	// maxAddresses bounds the list of MDS, to which the client adds the addresses that an MDS names.
	maxAddresses = 16
	// learnEvery is how often the client asks who the MDS are: others may have joined since it
	// was told of them.
	learnEvery = time.Minute
	// LearnsWithin is how often a client that knows only one MDS asks for others. If that one failed, the client could
	// not find the rest.
	LearnsWithin = time.Second
)

// mdsConn is the connection to one MDS.
type mdsConn struct {
	address string
	conn    *grpc.ClientConn
}

// mdsConns are the MDS that a client knows: those that it was given, and the leaders that they
// named.
type mdsConns struct {
	dial func(address string) (*mdsConn, error)
	// scale is 0 until an MDS has named the time scale. guess is the one that a follower or a slow connection suggests.
	scale, guess atomic.Int32

	mu      sync.Mutex // guards the fields below
	all     []*mdsConn
	current *mdsConn // which is asked next
	closed  bool
	// cluster is the id of the first cluster with copysets that has answered. All later calls are addressed to it.
	cluster string
	// slow are the calls that take longer than timing.Gateway.Hedge.
	slow    map[*slowCall]struct{}
	seeking bool
	// learning says that the goroutine of learn runs, and learned is when it last ended.
	learning bool
	learned  time.Time
}

type slowCall struct {
	at     *mdsConn
	cancel context.CancelFunc
}

func (m *Meta) dialMDS(address string) (*mdsConn, error) {
	o := &m.opts
	conn, err := grpc.NewClient("passthrough:///"+address,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(m.dialAndGuess),
		grpc.WithNoProxy(),
		grpc.WithUnaryInterceptor(m.learnScale),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxMetaAnswer)),
		grpc.WithStaticConnWindowSize(maxMetaAnswer), // to size it dynamically, gRPC would send a ping after each answer
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: metaBackoff.First, Multiplier: 1.6, Jitter: 0.2, MaxDelay: metaBackoff.Last},
			MinConnectTimeout: o.AttemptTimeout,
		}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 3 * time.Second}),
	)
	return &mdsConn{address, conn}, err
}

// next returns the MDS to ask, and how many there are.
func (c *mdsConns) next() (at *mdsConn, of int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	at = c.current
	if at.conn.GetState() == connectivity.TransientFailure {
		at.conn.ResetConnectBackoff() // the caller has done its own back-off
	}
	return at, len(c.all)
}

// skip moves on to the MDS after at, unless another call has moved on already.
func (c *mdsConns) skip(at *mdsConn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.current == at {
		c.current = c.all[(slices.Index(c.all, at)+1)%len(c.all)]
	}
}

// lead makes the MDS at address the next one to ask, and adds it if it is new. It returns false if it cannot be added.
func (c *mdsConns) lead(address string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.leadLocked(address)
}

func (c *mdsConns) leadLocked(address string) bool {
	for _, one := range c.all {
		if one.address == address {
			c.current = one
			return true
		}
	}
	if c.closed || len(c.all) >= maxAddresses {
		return false
	}
	one, err := c.dial(address)
	if err != nil {
		return false
	}
	c.all = append(c.all, one)
	c.current = one
	return true
}

func (c *mdsConns) addresses() (all []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return each.Map(c.all, func(one *mdsConn) string { return one.address })
}

// Addresses returns those of all MDS that the client knows by now.
func (m *Meta) Addresses() []string { return m.mds.addresses() }

// down counts the MDS to which no connection can be made.
func (c *mdsConns) down() (n, of int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, one := range c.all {
		if one.conn.GetState() == connectivity.TransientFailure {
			n++
		}
	}
	return n, len(c.all)
}

// bindCluster binds the client to the cluster of an MDS, unless it is bound already. It ignores a cluster without
// copysets, which may be an MDS that has lost its metadata and will get them back.
func (c *mdsConns) bindCluster(who *pb.MemberList) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cluster == "" && !who.GetUnused() {
		c.cluster = who.GetCluster()
	}
}

func (c *mdsConns) ownCluster() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.cluster
}

// attempt does one call at one MDS. If that takes long while another MDS leads, the call is
// cancelled.
func (m *Meta) attempt(ctx context.Context, at *mdsConn, do func(context.Context, *grpc.ClientConn) error) error {
	ctx, cancel := timing.Within(ctx, m, m.opts.AttemptTimeout)
	defer cancel()
	call := &slowCall{at, cancel}
	timer := time.AfterFunc(m.mds.times().Hedge, func() { m.hedge(ctx, call) })
	err := do(pb.ForCluster(ctx, m.mds.ownCluster()), at.conn)
	if !timer.Stop() {
		m.mds.mu.Lock()
		delete(m.mds.slow, call)
		m.mds.mu.Unlock()
	}
	return err
}

// hedge registers a slow call, and starts the goroutine that looks for the leader on behalf of all slow calls.
func (m *Meta) hedge(ctx context.Context, call *slowCall) {
	c := &m.mds
	if len(c.addresses()) == 1 {
		m.learn(call.at) // it may be waiting for members that are down, which the caller's error should name
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed || len(c.all) == 1 || ctx.Err() != nil {
		return
	}
	c.slow[call] = struct{}{}
	if !c.seeking {
		c.seeking = true
		m.background.Go(m.seek)
	}
}

// learn asks in the background which MDS there are, at most once every learnEvery: at may be the only one that the
// client knows. It keeps asking while only one is known, or the cluster has no copysets.
func (m *Meta) learn(at *mdsConn) {
	c := &m.mds
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed || c.learning || time.Since(c.learned) < learnEvery {
		return
	}
	c.learning = true
	m.background.Go(func() {
		for again := true; again && m.life.Err() == nil; at, _ = c.next() {
			for _, who := range c.askAll(m.life, []*mdsConn{at}) {
				c.bindCluster(who)
				for _, member := range who.GetMembers() {
					c.know(member.GetAddress())
				}
			}
			again = len(c.addresses()) == 1 || c.ownCluster() == ""
			if again {
				waits.Sleep(m.life, LearnsWithin)
			}
		}
		c.mu.Lock()
		c.learning, c.learned = false, time.Now()
		c.mu.Unlock()
	})
}

// seek asks who leads until no call is slow.
func (m *Meta) seek() {
	c := &m.mds
	for {
		leader, term := m.askWhoLeads(m.life)
		c.mu.Lock()
		if len(c.slow) > 0 {
			m.leaderNamedLocked(leader, term)
		}
		for call := range c.slow {
			if leader != "" && leader != call.at.address && c.leadLocked(leader) {
				call.cancel()
				delete(c.slow, call)
			}
		}
		if len(c.slow) == 0 || m.life.Err() != nil {
			c.seeking = false
			c.mu.Unlock()
			return
		}
		c.mu.Unlock()
		waits.Sleep(m.life, hedgeEvery)
	}
}

// askWhoLeads returns the highest term that any MDS knows, and the address of its leader, or "" if there is none. It
// skips each MDS at which a call is slow already.
func (m *Meta) askWhoLeads(ctx context.Context) (leader string, term uint64) {
	c := &m.mds
	c.mu.Lock()
	var others []*mdsConn
	for _, one := range c.all {
		slow := false
		for call := range c.slow {
			slow = slow || call.at == one
		}
		if !slow {
			others = append(others, one)
		}
	}
	c.mu.Unlock()
	for _, who := range c.askAll(ctx, others) {
		if who.GetTerm() > term || who.GetTerm() == term && leader == "" {
			term, leader = who.GetTerm(), who.GetLeaderAddress()
		}
	}
	return leader, term
}

// askAll asks some MDS who leads. Those that do not answer soon are left out.
func (c *mdsConns) askAll(ctx context.Context, all []*mdsConn) map[string]*pb.MemberList {
	ctx, cancel := context.WithTimeout(pb.ForCluster(ctx, c.ownCluster()), c.times().Who)
	defer cancel()
	return waits.Gather(each.Map(all, func(one *mdsConn) string { return one.address }), func(address string) (*pb.MemberList, bool) {
		one := all[slices.IndexFunc(all, func(one *mdsConn) bool { return one.address == address })]
		who, err := pb.NewMembersClient(one.conn).Who(ctx, &pb.WhoRequest{})
		return who, err == nil
	})
}

// askMembers makes a call of service Members.
func askMembers[Req, Resp any](ctx context.Context, m *Meta, method func(pb.MembersClient, context.Context, Req, ...grpc.CallOption) (Resp, error), req Req) (resp Resp, err error) {
	return askService(ctx, m, pb.NewMembersClient, method, req)
}

// MDS lists the MDS of the cluster, by id. One that does not answer has Alive unset. The list is empty if the MDS is of
// an older version.
func (m *Meta) MDS(ctx context.Context) (list []backend.MDSInfo, err error) {
	known, err := askMembers(ctx, m, pb.MembersClient.Who, &pb.WhoRequest{})
	if err != nil {
		return nil, err
	}
	m.mds.bindCluster(known)
	m.mds.guess.Store(int32(known.GetTimeScale())) // any MDS answers this call, and only a leader names the scale for certain
	for _, member := range known.GetMembers() {
		m.mds.know(member.GetAddress())
	}
	m.mds.mu.Lock()
	all := slices.Clone(m.mds.all)
	m.mds.mu.Unlock()
	answers := m.mds.askAll(ctx, all)
	for _, who := range answers {
		if who.GetTerm() > known.GetTerm() || who.GetTerm() == known.GetTerm() && known.GetLeader() == 0 {
			known = who
		}
	}
	for _, member := range known.GetMembers() {
		info := backend.MDSInfo{
			ID: backend.ServerID(member.GetId()), Address: member.GetAddress(), Voter: member.GetVoter(), Term: known.GetTerm(),
			Leads: member.GetId() == known.GetLeader(),
		}
		if who := answers[info.Address]; who != nil && who.GetSelf() == member.GetId() {
			info.Alive, info.Applied, info.Trouble = true, who.GetApplied(), who.GetTrouble()
			info.TimeScale = int(who.GetTimeScale())
			info.Program, info.Problems = version.Printable(who.GetProgram()), problem.Decode(who.GetProblems())
			info.Now, info.Version = pb.TimeOf(who.GetNowNs()), who.GetVersion()
		}
		info.Since = troubledSince(info, answers[info.Address], answers[known.GetLeaderAddress()])
		list = append(list, info)
	}
	return list, nil
}

// troubledSince returns MDSInfo.Since from the answers of that MDS and of the leader, which may be nil.
func troubledSince(info backend.MDSInfo, own, leader *pb.MemberList) time.Time {
	var seen *pb.Member
	for _, member := range leader.GetMembers() {
		if backend.ServerID(member.GetId()) == info.ID {
			seen = member
		}
	}
	switch {
	case !info.Alive:
		return pb.TimeOf(seen.GetLostSinceNs())
	case !info.Voter:
		return pb.TimeOf(seen.GetJoiningSinceNs())
	}
	return pb.TimeOf(own.GetTroubleSinceNs())
}

// know adds the address of an MDS, without changing which one is asked next.
func (c *mdsConns) know(address string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	current := c.current
	c.leadLocked(address)
	c.current = current
}

// HandOverMDS transfers the leadership to another MDS, or to any if to is 0, and returns the new leader.
func (m *Meta) HandOverMDS(ctx context.Context, to backend.ServerID) (backend.ServerID, error) {
	reply, err := askMembers(ctx, m, pb.MembersClient.HandOver, &pb.HandOverRequest{To: uint32(to)})
	return backend.ServerID(reply.GetLeader()), err
}

// RemoveMDS takes an MDS out of the cluster for good. It fails with backend.ErrNotFound, or with backend.ErrBusy if no
// majority would be left.
func (m *Meta) RemoveMDS(ctx context.Context, id backend.ServerID) error {
	_, err := askMembers(ctx, m, pb.MembersClient.RemoveMember, &pb.RemoveMemberRequest{Id: uint32(id)})
	return err
}
