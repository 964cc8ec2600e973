//go:build planted && !race

package simcluster

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"runtime/pprof"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/chunkstore"
	"github.com/opencurve/curve-nbd/backend/internal/virtual"
	"github.com/opencurve/curve-nbd/backend/testkit/audit"
)

var (
	seeds     = flag.Uint64("seeds", 0, "how many seeds to run; 0 for the default")
	firstSeed = flag.Uint64("first", 1, "the first seed")
	logLevel  = new(slog.Level)
)

func init() {
	flag.TextVar(logLevel, "log", slog.LevelInfo, "the level of the logs that a failure prints")
}

const (
	faultTime  = 10 * time.Second
	settleTime = 2 * time.Minute
)

func TestClusterSurvivesFaults(t *testing.T) {
	count := uint64(300)
	switch {
	case *seeds > 0:
		count = *seeds
	case testing.Short():
		count = 30
	}
	var installations, elections, memberChanges, operations, placing int
	for seed := *firstSeed; seed < *firstSeed+count; seed++ {
		out := simulate(t, seed, noBug)
		if len(out.violations) > 0 {
			t.Fatalf("%s\nseed %d: %s", out.text, seed, strings.Join(out.violations, "\n"))
		}
		installations += out.installations
		elections += out.elections
		memberChanges += out.memberChanges
		operations += out.operations
		placing += strings.Count(out.text, "large writes are written once")
	}
	t.Logf("%d seeds: %d operations, %d elections, %d installed raft snapshots, %d changes of members", count, operations, elections, installations, memberChanges)
	if count >= 30 && min(installations, elections, memberChanges, operations, placing) == 0 {
		t.Error("the runs are too tame")
	}
}

// The simulation is not told of the bugs. It must run into each of them with its usual faults.
func TestSimulationFindsPlantedBugs(t *testing.T) {
	if os.Getenv("CURVE_FAULTS_LONG") != "1" {
		t.Skip("it needs about a thousand seeds: runs in make test-faults")
	}
	const patience = 20000
	for _, c := range []struct {
		name string
		bug  bug
		want string
	}{
		{"a placeholder is replicated", placeholderSent, "differs: LogNoop here"},
		{"the term goes back", heartbeatHandlerUsed, "back from"},
		{"raft snapshots are installed in a loop", noRestart, "in a loop"},
	} {
		t.Run(c.name, func(t *testing.T) {
			for n := range uint64(patience) {
				found := simulate(t, *firstSeed+n, c.bug).violations
				if i := slices.IndexFunc(found, func(v string) bool { return strings.Contains(v, c.want) }); i >= 0 {
					t.Logf("found after %d seeds: %s", n+1, found[i])
					return
				}
			}
			t.Errorf("not found in %d seeds", patience)
		})
	}
}

// outcome is the result of one seed.
type outcome struct {
	violations                                          []string
	text                                                string
	installations, elections, memberChanges, operations int
}

func simulate(t *testing.T, seed uint64, planted bug) (out outcome) {
	var loads []*load
	virtual.Run(t, func(t *testing.T) {
		c, err := newCluster(seed, planted)
		if err != nil {
			t.Fatal(err)
		}
		n := &nemesis{cluster: c}
		var stacks strings.Builder // they show what a cluster that does not settle waits for
		if err := n.exercise(); err != nil {
			c.violate("%v", err)
			_ = pprof.Lookup("goroutine").WriteTo(&stacks, 1) // a strings.Builder does not fail
		}
		n.close()
		loads = n.loads
		out = outcome{c.violations, c.text.String() + stacks.String(), c.record.installations, c.record.elections, c.record.memberChanges, 0}
	})
	for _, l := range loads {
		judgement := l.history.Check(time.Minute, "")
		if out.operations += judgement.Operations; judgement.Answer != audit.Linearizable {
			out.violations = append(out.violations, fmt.Sprintf("%s: %v", l.info.Name, judgement))
		}
	}
	return out
}

// exercise runs the load and the faults, and checks the cluster afterwards.
func (n *nemesis) exercise() error {
	if _, err := n.settle(); err != nil {
		return fmt.Errorf("before any fault: %w", err)
	}
	for i := range copysets {
		l, err := newLoad(n.cluster, i)
		if err != nil {
			return err
		}
		n.loads = append(n.loads, l)
		l.gateway.runClients()
	}
	n.preempting.Store(below(n.cluster, 2) == 0)
	n.run(faultTime)
	n.preempting.Store(false)
	if _, err := n.settle(); err != nil {
		return fmt.Errorf("after the faults: %w", err)
	}
	for _, l := range n.loads {
		if err := l.open(); err != nil {
			return err
		}
		select {
		case <-l.gateway.readAndWriteAll():
		case <-time.After(settleTime):
			return fmt.Errorf("%s does not serve after the faults", l.info.Name)
		}
	}
	all, err := n.settle()
	if err != nil {
		return fmt.Errorf("after the last write: %w", err)
	}
	return n.compareReplicas(all)
}

// settle waits until every copyset has a leader and its wanted members, and all have applied its whole log.
func (n *nemesis) settle() (all []backend.CopysetInfo, err error) {
	// The MDS knows only what was reported, so the state must last for longer than a report takes.
	const looks = 4
	good := 0
	for end := time.Now().Add(settleTime); good < looks; time.Sleep(100 * time.Millisecond) {
		if n.failed() {
			return nil, errors.New("stopped")
		}
		if all, err = n.mds.Copysets(context.Background()); err != nil {
			return nil, err
		}
		if good++; len(all) < copysets || slices.ContainsFunc(all, unsettled) {
			good = 0
		}
		if time.Now().After(end) {
			return nil, fmt.Errorf("the cluster has not settled in %v: %+v", settleTime, all)
		}
	}
	return all, nil
}

func unsettled(info backend.CopysetInfo) bool {
	leader, led := info.Replicas[info.Leader]
	if !led || leader.Applied+1 != leader.LogEnd || !slices.Equal(slices.Sorted(slices.Values(leader.Voters)), slices.Sorted(slices.Values(info.Peers))) {
		return true
	}
	return slices.ContainsFunc(info.Peers, func(id backend.ServerID) bool {
		r := info.Replicas[id]
		return r.State != backend.ReplicaOK || r.Leader != info.Leader || r.Applied != leader.Applied || r.LogEnd != leader.LogEnd
	})
}

// compareReplicas has the chunks synced, cuts the power, and reads every chunk from the disks of its replicas.
func (n *nemesis) compareReplicas(all []backend.CopysetInfo) error {
	for _, info := range all {
		for _, id := range info.Peers {
			if err := n.operator.Snapshot(context.Background(), id, info.ID); err != nil {
				return fmt.Errorf("raft snapshot of %v on %v: %w", info.ID, id, err)
			}
		}
	}
	for _, m := range n.machines {
		m.stop(true)
	}
	for _, l := range n.loads {
		peers := all[slices.IndexFunc(all, func(info backend.CopysetInfo) bool { return info.ID == l.chunk.Copyset })].Peers
		var first []byte
		for _, id := range peers {
			data, err := n.machines[id-1].readChunk(l)
			if err != nil {
				return fmt.Errorf("%v on %v: %w", l.chunk.ID, id, err)
			}
			if first == nil {
				first = data
			}
			if !bytes.Equal(data, first) {
				return fmt.Errorf("%v differs between %v and %v", l.chunk.ID, peers[0], id)
			}
		}
	}
	return nil
}

func (m *machine) readChunk(l *load) ([]byte, error) {
	store, err := chunkstore.Open(m.disk, dataDir+"/chunks", chunkstore.Options{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return nil, err
	}
	data := make([]byte, chunkBytes)
	exists, err := store.Blocks(context.Background(), l.chunk, l.info.ID, 0, chunkBytes/audit.BlockBytes, nil, false, func(block int, p []byte) error {
		copy(data[block*audit.BlockBytes:], p)
		return nil
	})
	if err == nil && !exists {
		err = backend.ErrNotFound
	}
	return data, errors.Join(err, store.Close())
}

// close ends all goroutines of the run.
func (n *nemesis) close() {
	for _, l := range n.loads {
		l.gateway.crash()
	}
	for _, m := range n.machines {
		m.stop(false)
	}
	_ = n.operator.Close()
	n.tasks.Wait()
	_ = n.mds.Close()
}
