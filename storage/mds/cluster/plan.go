package cluster

import (
	"context"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/mds/schedule"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

const (
	// improvements is how many copies a server sends or receives at a time for needs other than repair.
	improvements = 1
	// leaderRest is how long a leadership stays before it may move for balance. That also applies after a restart, and
	// to a leader that an operator has chosen.
	leaderRest = 5 * time.Minute
	// leaderTransferLife is how long a leadership transfer is repeated in the answers to heartbeats.
	leaderTransferLife = 5 * time.Second
	// idlePause is how long the scheduler pauses after a plan without steps.
	idlePause = 2 * time.Second
)

// lead names the present or the intended leader of a copyset, and since when it is that.
type lead struct {
	server backend.ServerID
	since  time.Time
}

// noteLeader records since when a server leads. The first leader of an added copyset has no clients yet, so leaderRest
// does not apply to it. Call it with mu held.
func (c *Cluster) noteLeader(id backend.CopysetID, now lead) {
	before, noted := c.leads[id]
	if before.server == now.server {
		return
	}
	if noted && before.server == 0 {
		now.since = time.Time{}
	}
	c.leads[id] = now
}

// scheduleView converts a view into the scheduler's form. Call it with mu held. The result stays valid after mu is
// released.
func (c *Cluster) scheduleView(v *view) schedule.View {
	s := schedule.View{Now: c.now(), Servers: make([]schedule.Server, len(v.servers)), Copysets: make([]schedule.Copyset, len(v.copysets))}
	early := earlySuccessors(v.servers)
	for i, name := range c.machinesOf(v.servers) {
		s.Servers[i] = serverFor(&v.servers[i])
		if s.Servers[i].State == schedule.Ready && early[v.servers[i].ID] {
			s.Servers[i].State = schedule.Unhealthy
		}
		s.Servers[i].Machine = name
		if s.Servers[i].SilentSince.IsZero() {
			s.Servers[i].SilentSince = c.start
		}
		s.Servers[i].Excused = c.maintained(v.servers[i].ID, s.Servers[i].SilentSince)
	}
	for i, record := range v.copysets {
		s.Copysets[i] = copysetFor(record, v.reported[record.ID], c.heardAt(s.Now))
		if l := c.leads[record.ID]; l.server == s.Copysets[i].Leader {
			s.Copysets[i].LeaderSince = l.since
		}
		if len(s.Copysets[i].Leaving) > 0 && len(s.Copysets[i].Copying) > 0 {
			c.spread = s.Now
		}
	}
	s.Spread, s.Replicas = c.spread, c.stored.Load().goals
	return s
}

// earlySuccessors returns the servers that have the address of an older one which does not count as silent yet, as in the
// first seconds after a disk was replaced. They get no replicas. Otherwise such a server would pass for added space, and the
// moves that fill it would delay the repair.
func earlySuccessors(byID []backend.ServerInfo) map[backend.ServerID]bool {
	early, inUse := map[backend.ServerID]bool{}, map[string]bool{}
	for _, s := range byID {
		if inUse[s.Address] {
			early[s.ID] = true
		} else if !s.Silent {
			inUse[s.Address] = true
		}
	}
	return early
}

func serverFor(s *backend.ServerInfo) schedule.Server {
	one := schedule.Server{ID: s.ID, Zone: s.Zone, Capacity: s.Capacity(), Filled: s.Filled(), SilentSince: s.Since, State: schedule.Unhealthy, Pool: s.Pool.Name}
	one.CutOff = s.Problems.Has(problem.ChunkserverUnreachable)
	switch {
	case s.State == backend.ServerOffline:
		one.State = schedule.Gone
	case s.State == backend.ServerRetiring, s.State == backend.ServerRetired:
		one.State, one.GivenUp = schedule.Retiring, s.Silent
	case s.Silent:
		one.State = schedule.Silent
	case !s.MaintainedUntil.IsZero():
		one.State = schedule.Maintained
	case s.State == backend.ServerOnline, s.State == backend.ServerUnstable && s.OnlyLostData:
		one.State = schedule.Ready
	}
	return one
}

func copysetFor(record store.Copyset, reported replicas, heard func(backend.ServerID) bool) schedule.Copyset {
	c := schedule.Copyset{ID: record.ID, Peers: record.Peers, Pool: record.Pool}
	leader := reported.leader()
	if !record.Started || leader == nil {
		// All replicas of a new copyset must start with the same peers, and without a leader nobody could
		// change them.
		return c
	}
	c.Leader, c.Load = leader.status.Leader, leader.status.Load
	c.Near = 2*leader.status.NearLoad > c.Load
	for _, r := range reported { // a replica that has just started does not know its size yet
		c.Bytes = max(c.Bytes, r.status.Bytes)
	}
	c.Changing, c.Leaving = !reported.haveConfiguration(record.Peers), reported.leaving(record.Peers, heard)
	for _, id := range record.Peers {
		switch r := reported[id]; {
		case r != nil && r.status.State == backend.ReplicaDamaged, !slices.Contains(leader.status.Voters, id):
			c.Copying = append(c.Copying, id)
		case r == nil || r.status.State != backend.ReplicaOK:
			c.Behind = append(c.Behind, id)
		}
	}
	return c
}

// policy returns the scheduler's present limits. Call it with mu held.
func (c *Cluster) policy() schedule.Policy {
	orders := c.stored.Load().orders
	p := schedule.Policy{Repairs: c.opts.MaxMoves, Improvements: improvements, Scatter: scatterWidth, LeaderRest: leaderRest}
	// Ignore a time in the future, from a clock that was ahead. It would confirm the loss of every chunkserver that
	// falls silent until then.
	if lostAt := time.Unix(0, orders.LostAt); orders.LostAt != 0 && lostAt.Sub(c.now()) < time.Minute {
		p.Confirmed = lostAt
	}
	switch orders.Speed {
	case backend.SpeedQuiet:
		p.Repairs = 1
	case backend.SpeedFast:
		p.Repairs, p.Improvements = 2*p.Repairs, 2*p.Improvements
	}
	return p
}

// plan returns the next steps. It returns nil if nothing is urgent and no check for improvements is due.
func (c *Cluster) plan() []schedule.Step {
	c.mu.Lock()
	v, now := c.view(), c.now()
	due := c.opts.BalanceEvery > 0 && now.Sub(c.balanced) >= c.opts.BalanceEvery
	if !due && (now.Before(c.lastEmptyPlan.Add(idlePause)) && c.planned == c.stored.Load() || !slices.ContainsFunc(v.servers, isUrgent) && len(c.stored.Load().goals) == 0) {
		c.mu.Unlock()
		return nil
	}
	policy, known := c.policy(), c.scheduleView(v)
	c.planned = c.stored.Load()
	if due {
		c.balanced = now
	} else {
		policy.Improvements, policy.LeaderRest = 0, 0
	}
	c.mu.Unlock()
	steps := schedule.Plan(known, policy)
	if len(steps) == 0 {
		c.mu.Lock()
		c.lastEmptyPlan = now
		c.mu.Unlock()
	}
	return steps
}

// isUrgent reports whether a server's replicas or leaderships must move to others at once.
func isUrgent(s backend.ServerInfo) bool {
	return s.State == backend.ServerOffline || s.State == backend.ServerRetiring || !s.MaintainedUntil.IsZero() && s.Leaders > 0
}

// carryOut stores the new peers and records the leadership transfers of a plan. Call it with the lock held.
func (c *Cluster) carryOut(ctx context.Context, steps []schedule.Step) error {
	var changed []store.Copyset
	c.mu.Lock()
	for _, s := range steps {
		if s.Leader != 0 {
			c.leaderTransfers[s.Copyset] = lead{s.Leader, c.now()}
			continue
		}
		if s.Need == schedule.Space {
			c.spread = c.now()
		}
		c.moves[s.Copyset] = s
		record, _ := c.stored.Load().copyset(s.Copyset)
		changed = append(changed, record.ReplacePeer(s.Out, s.In))
		c.log.Info("copyset moves to another chunkserver", "copyset", uint32(s.Copyset), "from", uint32(s.Out), "to", uint32(s.In), "because", s.Need.String())
	}
	c.mu.Unlock()
	if len(changed) == 0 {
		return nil
	}
	return c.save(ctx, nil, changed)
}

// addLeaderTransfers adds the pending leadership transfers to an answer. Call it with mu held.
func (c *Cluster) addLeaderTransfers(answer *backend.Instructions) {
	if len(c.leaderTransfers) == 0 {
		return
	}
	for i := range answer.Replicas {
		id := answer.Replicas[i].Copyset
		if w, ok := c.leaderTransfers[id]; ok && c.now().Sub(w.since) < leaderTransferLife {
			answer.Replicas[i].Leader = w.server
		} else if ok {
			delete(c.leaderTransfers, id)
		}
	}
}

// addPace adds to an answer how fast replicas may be copied. Call it with mu held.
func (c *Cluster) addPace(answer *backend.Instructions) {
	answer.Speed = c.stored.Load().speed()
	heard := c.heardAt(c.now())
	for i := range answer.Replicas {
		one := &answer.Replicas[i]
		one.Patient = len(c.reported[one.Copyset].leaving(one.Peers, heard)) > 0
	}
}

// Explain returns the plan for a copyset, and for each chunkserver why it does or does not get a replica. It returns
// ErrNotFound for an unknown copyset.
func (c *Cluster) Explain(ctx context.Context, id backend.CopysetID) (e backend.Explanation, err error) {
	if err := c.usable(ctx); err != nil {
		return e, err
	}
	c.mu.Lock()
	policy, known := c.policy(), c.scheduleView(c.view())
	c.mu.Unlock()
	return schedule.Explain(known, policy, id)
}
