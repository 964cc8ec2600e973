//go:build planted && !race

package simcluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
)

const (
	// progressBound is how long a request or a command may take while a quorum is up, from the last change of the
	// faults on.
	progressBound = 30 * time.Second
	// stepsToShow is how many steps each client must take in the liveness phase, before it reads all that it has.
	stepsToShow = 6
	forever     = 24 * time.Hour
)

var (
	onlyQuorum      = planted.MarkRare("liveness: a chunkserver stays faulty")
	behindInQuorum  = planted.MarkRare("liveness: the quorum needs a chunkserver that was away")
	victimAwaited   = planted.MarkRare("liveness: only the minority can vouch for what a crash has left")
	damagedInQuorum = planted.MarkRare("liveness: a member of the quorum loses data")
)

var errNoProgress = errors.New("no progress")

// leaveBehind keeps one chunkserver away until the liveness phase, while the others go on and drop their logs.
func (n *nemesis) leaveBehind() *machine {
	m := pick(n.cluster, n.servers...)
	n.healAllBut(nil)
	n.inject(pick(n.cluster, kill, powerCut, partitioned), m, forever)
	for range 1 + below(n.cluster, 3) {
		n.load.burst()
		n.wait(below(n.cluster, time.Second))
		for copyset := range n.copysets {
			n.snapshotAll(backend.CopysetID(copyset + 1))
		}
	}
	for _, u := range n.users { // the raft snapshots then list files that are gone
		u.discarding.Store(n.oneIn(2))
	}
	n.wait(below(n.cluster, 1500*time.Millisecond))
	return m
}

// foundWithout adds a copyset just after a chunkserver has gone away, so that the MDS may still make that one a founder.
// It stays away until the liveness phase, which begins at some step of the founding or of its replacement.
func (n *nemesis) foundWithout() *machine {
	m := pick(n.cluster, n.servers...)
	n.inject(pick(n.cluster, kill, powerCut), m, forever)
	n.grow(m)
	if n.oneIn(2) {
		n.wait(below(n.cluster, 2*time.Second))
		n.inject(pick(n.cluster, weighted(machineFaults)...), pick(n.cluster, n.servers...), below(n.cluster, 3*time.Second))
	}
	for end := time.Now().Add(pick(n.cluster, 0, 8*time.Second, 8*time.Second, 8*time.Second)); time.Now().Before(end); n.wait(50 * time.Millisecond) {
		all, _ := n.meta.Copysets(n.life) // without an answer there are none
		if len(all) == n.copysets && !slices.Contains(all[n.copysets-1].Peers, m.id()) {
			break
		}
	}
	n.wait(below(n.cluster, time.Second))
	return m
}

// congestLeaders demands progress while the leaders of a copyset and of the MDS are behind congested links. Their own
// heartbeats still arrive in time, so no follower misses them.
func (n *nemesis) congestLeaders() error {
	defer n.healAllBut(nil)
	for _, m := range []*machine{cmp.Or(n.record.leader(n.anyCopyset()), n.servers[0]), cmp.Or(n.record.leader(mdsGroup), n.mds[0])} {
		m.excused.Store(true)
		defer m.excused.Store(false)
		n.inject(congested, m, forever)
	}
	return n.awaitClients(stepsToShow)
}

// demandProgress heals a quorum of each raft group, makes the faults of all other machines permanent, and requires
// that the clients get on. needed, unless nil, belongs to the quorum if the fault budget allows it.
func (n *nemesis) demandProgress(needed *machine) error {
	victims := append(n.chooseVictims(needed), pick(n.cluster, n.mds...))
	for _, m := range victims {
		m.excused.Store(true)
		defer m.excused.Store(false)
		n.log.Warn("LIVENESS: the faults of this machine last", "host", m.host)
		n.inject(pick(n.cluster, weighted(machineFaults)...), m, forever)
	}
	quorum := slices.DeleteFunc(slices.Clone(n.servers), func(m *machine) bool { return m.gone || slices.Contains(victims, m) })
	for _, m := range quorum {
		if m != needed && n.oneIn(2) { // it has forgotten which entries are committed
			n.inject(pick(n.cluster, kill, powerCut), m, 0)
		}
	}
	n.healAllBut(victims)
	if len(victims) > 1 {
		onlyQuorum.Reached()
		if slices.Contains(quorum, needed) {
			behindInQuorum.Reached()
		}
	}
	if err := n.awaitClients(stepsToShow); err != nil {
		return err
	}
	if err := n.inTime("a request to every copyset", n.askEveryCopyset); err != nil || n.oneIn(2) || !n.inStep(quorum) || slices.Contains(quorum, n.damaged) {
		return err
	}
	n.refusals.faultsChanged(false)
	n.harm(pick(n.cluster, quorum...), pick(n.cluster, dataFiles[:2]...))
	damagedInQuorum.Reached()
	return n.awaitClients(stepsToShow)
}

// askEveryCopyset waits until each copyset has listed its chunks. The clients alone would not notice that a new copyset,
// which has none of their chunks yet, has no leader.
func (n *nemesis) askEveryCopyset() error {
	return n.await("every copyset answers", func() bool {
		ctx, cancel := context.WithTimeout(n.life, progressBound/6)
		defer cancel()
		all, err := n.meta.Copysets(ctx)
		for _, info := range all {
			_, listErr := n.operator.List(ctx, info.ID, 0, 1)
			err = errors.Join(err, listErr)
		}
		return err == nil || n.life.Err() != nil
	})
}

// chooseVictims returns as many chunkservers as every copyset can do without.
func (n *nemesis) chooseVictims(needed *machine) (victims []*machine) {
	var candidates []*machine
	for _, m := range n.servers {
		if m != needed && m != n.damaged {
			candidates = slices.Insert(candidates, below(n.cluster, len(candidates)+1), m)
		}
	}
	if n.damaged != nil {
		victims = []*machine{n.damaged}
		if !n.dispensable(victims) {
			return nil
		}
	}
	for _, m := range candidates {
		// The MDS may place a new copyset on any three chunkservers.
		if with := append(slices.Clone(victims), m); n.dispensable(with) && (len(with) == 1 || !n.grown) {
			victims = with
		}
	}
	return victims
}

// dispensable says whether every copyset has a quorum without some chunkservers.
func (n *nemesis) dispensable(without []*machine) bool {
	for _, voters := range n.record.electorates() {
		left := slices.DeleteFunc(slices.Clone(voters), func(id backend.ServerID) bool { return slices.Contains(without, n.server(id)) })
		if 2*len(left) <= len(voters) {
			return false
		}
	}
	return true
}

// quorumIsLost says whether the damaged chunkserver may have lost a replica that was one of only two voters. A copyset
// has two for a moment while a member that does not answer is replaced. Only `copyset recover` helps then.
func (n *nemesis) quorumIsLost() bool {
	m := n.damaged
	return m != nil && (m.gone || m.logDamaged.Load()) && !n.dispensable([]*machine{m}) || m != nil && m.gone && (n.awaitsVoter() || n.awaitsWitness())
}

// inStep says whether at least two of some chunkservers have applied all that each copyset has committed.
func (n *nemesis) inStep(servers []*machine) bool {
	for i := range n.copysets {
		copyset, current := backend.CopysetID(i+1), 0
		leader := n.record.leader(copyset)
		if leader == nil || n.record.node(leader, copyset) == nil {
			return false
		}
		committed := n.record.node(leader, copyset).CommitIndex()
		time.Sleep(300 * time.Millisecond)
		for _, m := range servers {
			if node := n.record.node(m, copyset); node != nil && node.AppliedIndex() >= committed {
				current++
			}
		}
		if current < 2 {
			return false
		}
	}
	return true
}

// awaitClients has each client take some steps, and each user then check all that it has. It fails if any step takes
// longer than progressBound.
func (n *nemesis) awaitClients(steps int) error {
	clients, began := []*client{&n.load.client}, time.Now()
	for _, u := range n.users {
		clients = append(clients, &u.client)
	}
	goals := map[*client]int{}
	for _, cl := range clients {
		_, _, done := cl.progress()
		goals[cl] = done + steps
	}
	goals[&n.load.client] -= steps / 2 // it takes only one step a second
	for auditing := false; !n.failed(); time.Sleep(100 * time.Millisecond) {
		n.replaceIfRefused()
		reached := true
		for _, cl := range clients {
			doing, since, done := cl.progress()
			if doing != "" && min(time.Since(since), time.Since(began)) > progressBound/3 && n.healAwaited() {
				began = time.Now()
			}
			if doing != "" && min(time.Since(since), time.Since(began)) > progressBound {
				return fmt.Errorf("%w: %s of %s has not ended within %v%s", errNoProgress, doing, cl.name, progressBound, n.describeStalls())
			}
			reached = reached && done >= goals[cl]
		}
		switch {
		case reached && !auditing:
			auditing = true
			for _, u := range n.users {
				u.audit.Store(true)
			}
		case reached && !slices.ContainsFunc(n.users, func(u *user) bool { return u.audit.Load() }):
			return nil
		}
	}
	return errViolated
}

// awaitsVoter says whether a raft group has no leader because a torn write may have had an entry that only a silent voter has.
func (n *nemesis) awaitsVoter() bool {
	for _, m := range n.machines() {
		for group := range backend.CopysetID(n.copysets + 1) {
			if node := n.record.node(m, group); node != nil && !m.excused.Load() && len(node.AwaitedVoters()) > 0 {
				if leader, _ := node.Leader(); leader == 0 {
					return true
				}
			}
		}
	}
	return false
}

// awaitsWitness says whether a request waits for a silent replica, the only one that can verify a block after a crash.
func (n *nemesis) awaitsWitness() bool {
	const awaitedBlock = "damaged blocks: waiting for"
	return planted.Count("confirm: a read waits, because no peer can verify its block") > 0 &&
		(strings.Contains(n.describeStalls(), awaitedBlock) || n.refusals.repeats(awaitedBlock)) // A move's reads belong to no open.
}

// healAwaited ends all faults if a crash has left something that only a faulty machine can vouch for, and says whether it did.
func (n *nemesis) healAwaited() bool {
	if len(n.heals) == 0 || !n.awaitsVoter() && !n.awaitsWitness() {
		return false
	}
	n.log.Warn("LIVENESS: only the minority can vouch for what a crash has left")
	victimAwaited.Reached()
	n.healAllBut(nil)
	return true
}

func (n *nemesis) describeStalls() (text string) {
	for i := range n.gateways {
		for _, o := range n.gateways[i].Load().allOpens() {
			for _, s := range o.Stalls() {
				text += fmt.Sprintf("; %s waits at %v for %s", o.Name(), s.Copyset, s.For)
			}
		}
	}
	return text
}

// logReplicas records what each replica knows, from which one can tell why a copyset elects no leader.
func (n *nemesis) logReplicas() {
	for i := range n.copysets {
		for _, m := range n.servers {
			if node := n.record.node(m, backend.CopysetID(i+1)); node != nil && m.running() {
				leader, term := node.Leader()
				voters, learners := node.Members()
				n.log.Warn("REPLICA", "host", m.host, "copyset", i+1, "term", node.Term(), "leader", leader, "of_term", term, "last", node.LastIndex(),
					"commit", node.CommitIndex(), "voters", voters, "learners", learners)
			}
		}
	}
}

// inTime fails unless requests end within progressBound.
func (n *nemesis) inTime(what string, requests func() error) error {
	done := make(chan error, 1)
	n.tasks.Go(func() { done <- requests() })
	select {
	case err := <-done:
		if err != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
		return nil
	case <-time.After(progressBound):
		return fmt.Errorf("%w: %s did not end within %v%s", errNoProgress, what, progressBound, n.describeStalls())
	}
}
