package chunkserver

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// leadingServer leads copysets 1 to n, each of which is scripted.
func leadingServer(t *testing.T, n int, script func(backend.CopysetID, *scripted)) *Server {
	t.Helper()
	s := newServer(nil, Options{Logger: slog.New(slog.DiscardHandler)})
	s.dir = &dataDir{}
	s.dir.identity.Server = 1
	s.hosts.init()
	s.life, s.stop = context.WithCancel(t.Context())
	t.Cleanup(func() { s.stop(); s.background.Wait() })
	for id := backend.CopysetID(1); id <= backend.CopysetID(n); id++ {
		r := &scripted{}
		r.status.Leader, r.status.Voters = 1, []backend.ServerID{2, 1}
		script(id, r)
		s.hosts.set(id, nil)
		s.replicas.set(id, r)
	}
	return s
}

func instructionsFor(n int, peers ...backend.ServerID) (o backend.Instructions) {
	for id := backend.CopysetID(1); id <= backend.CopysetID(n); id++ {
		o.Replicas = append(o.Replicas, backend.Instruction{Copyset: id, Peers: peers})
	}
	return o
}

// With more to do than is done at one time, what comes last in the instructions must
// have its turn, even if what comes first never gets done.
func TestInstructionsTakeTurns(t *testing.T) {
	const n = 5*tasksAtOnce + 1
	var mu sync.Mutex
	tried := make(map[backend.CopysetID]bool)
	s := leadingServer(t, n, func(id backend.CopysetID, r *scripted) {
		r.onReconcile = func(context.Context) {
			mu.Lock()
			defer mu.Unlock()
			tried[id] = true
		}
	})
	for range 6 {
		s.executor.startTasks(instructionsFor(n, 1, 2, 3), time.Now())
		s.background.Wait()
	}
	if len(tried) != n {
		t.Errorf("%d of %d copysets were looked after in 6 rounds of %d", len(tried), n, tasksAtOnce)
	}
}

func TestOnlyWhatDiffersFromTheInstructionsIsATask(t *testing.T) {
	for _, tc := range []struct {
		name   string
		script func(*scripted)
		wanted backend.Instruction
		want   bool
	}{
		{"as wanted", func(*scripted) {}, backend.Instruction{Peers: []backend.ServerID{1, 2}}, false},
		{"a peer is missing", func(*scripted) {}, backend.Instruction{Peers: []backend.ServerID{1, 2, 3}}, true},
		{"a voter is too many", func(*scripted) {}, backend.Instruction{Peers: []backend.ServerID{1}}, true},
		{"another voter", func(*scripted) {}, backend.Instruction{Peers: []backend.ServerID{1, 3}}, true},
		{"a learner", func(r *scripted) { r.status.Learners = []backend.ServerID{3} }, backend.Instruction{Peers: []backend.ServerID{1, 2}}, true},
		{"to be rebuilt", func(*scripted) {}, backend.Instruction{Peers: []backend.ServerID{1, 2}, Rebuild: []backend.ServerID{2}}, true},
		{"another leads", func(r *scripted) { r.status.Leader = 2 }, backend.Instruction{Peers: []backend.ServerID{1, 2, 3}}, false},
		{"to be forgotten", func(r *scripted) { r.status.Leader = 2 }, backend.Instruction{Peers: []backend.ServerID{2, 3}, Wipe: true}, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := leadingServer(t, 1, func(_ backend.CopysetID, r *scripted) { tc.script(r) })
			tc.wanted.Copyset = 1
			if got := s.executor.needsTask(tc.wanted); got != tc.want {
				t.Errorf("needsTask: %v, want %v", got, tc.want)
			}
		})
	}
}
