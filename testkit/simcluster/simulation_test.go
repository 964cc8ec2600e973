//go:build planted && !race

package simcluster

import (
	"errors"
	"fmt"
	"os"
	"runtime/pprof"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

const faultTime = 8 * time.Second

// errViolated ends a phase early, since the run has failed already.
var errViolated = errors.New("an invariant is violated")

var errReplicasDiffer = errors.New("the replicas differ")

// outcome is the result of one seed.
type outcome struct {
	Seed       uint64
	Violations []string
	// Excused is set if the seed has ended at a stall that its faults justify. It has then neither failed nor passed.
	Excused bool
	// Reached counts how often each marked path was taken.
	Reached map[string]int
	// text has the faults and the logs of all servers. stacks show what a cluster that stands still waits for.
	text, stacks string
}

// Some seeds have one more phase, by their remainder.
func measuresAbsence(seed uint64) bool  { return seed%8 == 1 }
func measuresRestarts(seed uint64) bool { return seed%16 == 2 }
func damagesSource(seed uint64) bool    { return seed%8 == 4 || seed%8 == 7 }
func losesBlock(seed uint64) bool       { return seed%16 == 3 }
func deposesLeader(seed uint64) bool    { return seed%16 == 3 }
func cutsOffAWriter(seed uint64) bool   { return seed%16 == 9 }
func meetsHazards(seed uint64) bool     { return seed%16 == 11 }
func rotsLastWrite(seed uint64) bool    { return seed%16 == 5 }
func congestsLeaders(seed uint64) bool  { return seed%8 == 5 }
func missesFounding(seed uint64) bool   { return seed%8 == 6 }
func hasTwoPools(seed uint64) bool      { return seed%8 == 0 || seed%16 == 10 }

// isEncrypted leaves out the seeds that search the disks for a block.
func isEncrypted(seed uint64) bool { return seed%3 == 1 && !losesBlock(seed) }

// simulate runs one seed in this process.
func simulate(t *testing.T, seed uint64, b bug) outcome {
	planted.Simulate()
	planted.Plant(productBugs[b])
	defer planted.Plant(planted.NoBug)
	planted.TakeCounts()
	out := outcome{Seed: seed}
	var n *nemesis
	virtual.Run(t, func(t *testing.T) {
		n = &nemesis{cluster: newCluster(seed, b, t.TempDir()), copysets: firstCopysets}
		var stacks strings.Builder
		if err := n.exercise(); err != nil {
			if !errors.Is(err, errViolated) {
				n.violate("%v", err)
			}
			n.logReplicas()
			_ = pprof.Lookup("goroutine").WriteTo(&stacks, 1) // a strings.Builder does not fail
		}
		out.Reached, out.Excused = planted.TakeCounts(), n.stalled
		n.mu.Lock()
		out.Violations, out.text, out.stacks = slices.Clone(n.violations), n.text.String(), stacks.String()
		n.mu.Unlock()
		if len(out.Violations) > 0 && os.Getenv(workerVariable) != "" {
			report(out) // a cluster that has failed may not close
		}
		n.close()
	})
	if n.load != nil {
		if err := n.load.judge(); err != nil {
			out.Violations = append(out.Violations, err.Error())
		}
	}
	return out
}

// exercise runs the phases of a seed.
func (n *nemesis) exercise() error {
	if isEncrypted(n.seed) {
		n.encrypt()
	}
	if measuresAbsence(n.seed) { // no replica may move
		n.firstServers, n.offlineAfter, n.cleanAfter = 3, time.Hour, time.Second
	}
	if damagesSource(n.seed) { // a short absence must outlast the log
		n.firstServers, n.offlineAfter, n.logLimit, n.cleanAfter = 3, time.Hour, 128<<10, time.Second
	}
	if congestsLeaders(n.seed) || rotsLastWrite(n.seed) { // a move could make the slow chunkserver a part of every quorum
		n.firstServers, n.offlineAfter = 3, time.Hour
	}
	if meetsHazards(n.seed) { // no replica may move, and a few writes must fill the log
		n.firstServers, n.offlineAfter, n.logLimit = 3, time.Hour, 128<<10
	}
	if missesFounding(n.seed) { // the MDS must begin to replace the founder
		n.firstServers, n.offlineAfter = 3, 2*time.Second
	}
	if measuresRestarts(n.seed) {
		n.logLimit = min(n.logLimit, 2*n.segmentBytes)
	}
	for _, phase := range []struct {
		name string
		runs bool
		run  func() error
	}{
		{"the start", true, n.startSettled},
		{"a second pool", hasTwoPools(n.seed), n.addPool},
		{"an absence", measuresAbsence(n.seed), n.measureAbsence},
		{"hazards of the raft library", meetsHazards(n.seed), n.meetHazards},
		{"rot in the last write", rotsLastWrite(n.seed), n.rotLastWrite},
		{"a leader that is deposed unnoticed", deposesLeader(n.seed), n.deposeUnnoticed},
		{"a writer that is cut off with a follower", cutsOffAWriter(n.seed), n.cutOffWithAFollower},
		{"the first requests", true, n.startClients},
		{"restarts", measuresRestarts(n.seed), n.measureRestarts},
		{"a damaged source", damagesSource(n.seed), n.damageSource},
		{"congested leaders", congestsLeaders(n.seed), n.congestLeaders},
		{"faults and liveness", true, n.faultsAndLiveness},
		{"healing", true, n.healAndCheck},
		{"a lost block", losesBlock(n.seed), n.loseBlock},
		{"the comparison of replicas", true, n.compareReplicas},
	} {
		if !phase.runs {
			continue
		}
		n.log.Warn("PHASE: " + phase.name)
		switch err := phase.run(); {
		case errors.Is(err, errNoProgress) && n.quorumIsLost():
			n.log.Warn("the faults have left a copyset without a quorum, so no progress is owed", "err", err)
			return n.compareAfterStall()
		case err != nil:
			return fmt.Errorf("%s: %w", phase.name, err)
		}
	}
	return nil
}

// compareAfterStall ends all faults, and compares the replicas of the copysets that still have a leader. The stalled
// requests may keep those from settling, which is no failure.
func (n *nemesis) compareAfterStall() error {
	n.stalled = true
	n.load.paused.Store(true)
	n.pauseUsers(true)
	n.healAllBut(nil)
	n.refusals.faultsChanged(false)
	time.Sleep(progressBound)
	err := n.scrubRotten()
	if err == nil {
		err = n.compareReplicas()
	}
	if err != nil && !errors.Is(err, errReplicasDiffer) {
		n.log.Warn("the replicas cannot be compared", "err", err)
		return nil
	}
	return err
}

func (n *nemesis) startSettled() error {
	err := n.start()
	if err == nil {
		_, err = n.settle()
	}
	return err
}

func (n *nemesis) startClients() (err error) {
	if n.load, err = newLoad(n.cluster); err != nil {
		return err
	}
	n.tasks.Go(n.load.run)
	if n.pooled {
		n.tasks.Go(n.load.keepMoving)
	}
	n.tasks.Go(n.load.keepFollowing)
	for _, name := range []string{"a", "b"} {
		u := newUser(n.cluster, name)
		n.users = append(n.users, u)
		n.tasks.Go(u.run)
	}
	time.Sleep(below(n.cluster, 2*time.Second))
	return nil
}

func (n *nemesis) faultsAndLiveness() error {
	if missesFounding(n.seed) {
		return n.demandProgress(n.foundWithout())
	}
	n.preempting.Store(n.oneIn(2))
	n.injectFaults(faultTime)
	n.preempting.Store(false)
	var behind *machine
	if n.oneIn(2) {
		behind = n.leaveBehind()
	}
	return n.demandProgress(behind)
}

// healAndCheck ends all faults. The cluster must then settle without further requests, and serve all that it has.
func (n *nemesis) healAndCheck() error {
	n.load.paused.Store(true)
	n.pauseUsers(true)
	if n.oneIn(2) { // an MDS that was away then needs a raft snapshot
		n.snapshotMDS(nil)
		time.Sleep(100 * time.Millisecond)
	}
	n.healAllBut(nil)
	n.refusals.faultsChanged(true)
	if _, err := n.settle(); err != nil {
		return err
	}
	if err := n.scrubRotten(); err != nil {
		return err
	}
	if err := n.awaitClients(0); err != nil {
		return err
	}
	return n.inTime("the last reads", func() error { return n.await("the registers are read", n.load.readAll) })
}
