package topology

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// serverTimeout is how long Look waits for the chunkservers, if no MDS answers.
const serverTimeout = 500 * time.Millisecond

// Server is a server that the caller knows of without asking anybody.
type Server struct {
	// ID is mds1, or cs and the chunkserver's number.
	ID                   string
	Address, PeerAddress string
	// PID is its process on this machine, 0 if that has ended, or Elsewhere.
	PID int
}

// Elsewhere is the PID of a server that runs on another machine, if it runs.
const Elsewhere = -1

// At returns the MDS at these addresses, as servers that run elsewhere.
func At(addresses []string) []Server {
	var mds []Server
	for i, a := range addresses {
		mds = append(mds, Server{ID: fmt.Sprintf("mds%d", i+1), Address: a, PID: Elsewhere})
	}
	return mds
}

// Look returns the status of a cluster. It asks meta, which is a client of the servers in mds. If that fails, it sets
// Status.Err and asks the given chunkservers, to which dial connects.
func Look(ctx context.Context, meta *remote.Meta, dial remote.DialFunc, mds, chunkservers []Server) Status {
	f := facts{mds: mds, chunkservers: chunkservers}
	f.err = backend.WhileMetaAnswers(ctx, meta.Check, func(ctx context.Context) error { return f.askMDS(ctx, meta) })
	if f.err != nil {
		known := running(chunkservers)
		f.addServerReports(known, known.ask(ctx, dial))
	} else if unknown := f.unknown(); len(unknown) > 0 {
		f.unknownServers = unknown.ask(ctx, dial)
	}
	return f.status()
}

func (f *facts) askMDS(ctx context.Context, meta *remote.Meta) (err error) {
	var gone []string
	for _, m := range f.mds {
		if m.PID == 0 {
			gone = append(gone, m.ID)
		}
	}
	if len(gone) == len(f.mds) {
		return fmt.Errorf("%w: %s does not run", backend.ErrUnreachable, strings.Join(gone, ", "))
	}
	if f.servers, err = meta.Servers(ctx); err != nil {
		return err
	}
	// An older MDS knows nothing of others.
	if f.members, err = meta.MDS(ctx); err != nil && !errors.Is(err, backend.ErrNotSupported) {
		return err
	}
	f.copysets, f.notes, err = meta.CopysetsWithNotes(ctx)
	return err
}

// running returns the chunkservers that are not known to have exited.
func running(chunkservers []Server) addresses {
	known := addresses{}
	for _, s := range chunkservers {
		if n, err := strconv.ParseUint(strings.TrimPrefix(s.ID, "cs"), 10, 32); err == nil && s.PID != 0 {
			known[backend.ServerID(n)] = s
		}
	}
	return known
}

// unknown are the chunkservers that run though the MDS does not know them.
func (f *facts) unknown() addresses {
	unknown := running(f.chunkservers)
	for _, s := range f.servers {
		delete(unknown, s.ID)
	}
	return unknown
}

// ask asks each chunkserver for its own view. What none of them says stays unknown.
func (a addresses) ask(ctx context.Context, dial remote.DialFunc) map[backend.ServerID]*pb.ServerStatus {
	if len(a) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()
	chunks := remote.NewChunks(a, remote.Options{Client: "cluster status", Dial: dial})
	defer chunks.Close()
	return waits.Gather(slices.Collect(maps.Keys(a)), func(id backend.ServerID) (*pb.ServerStatus, bool) {
		status, err := chunks.ServerStatus(ctx, id)
		return status, err == nil // otherwise it is shown as unknown
	})
}

// addServerReports replaces the servers and copysets of f by what the chunkservers report of themselves.
func (f *facts) addServerReports(known addresses, said map[backend.ServerID]*pb.ServerStatus) {
	f.servers, f.copysets = nil, nil
	copysets := map[backend.CopysetID]*backend.CopysetInfo{}
	for _, id := range slices.Sorted(maps.Keys(said)) {
		s := said[id]
		if away := pb.TimeOf(s.GetMdsAwaySinceNs()); !away.IsZero() && (f.away.IsZero() || away.Before(f.away)) {
			f.away = away
		}
		info := backend.ServerInfo{
			ID: id, UUID: s.GetUuid(), Address: known[id].Address, PeerAddress: known[id].PeerAddress,
			Zone: s.GetZone(), PID: int(s.GetPid()), State: backend.ServerOnline,
			UsedBytes: s.GetUsedBytes(), FreeBytes: s.GetFreeBytes(), Trouble: s.GetTrouble(), Copysets: len(s.GetReplicas()),
			Problems: problem.Decode(s.GetProblems()), Pool: backend.Pool{Name: s.GetPool()},
		}
		for _, report := range s.GetReplicas() {
			r := report.ToBackend()
			if r.Leader == id {
				info.Leaders++
			}
			c := copysets[r.Copyset]
			if c == nil {
				c = &backend.CopysetInfo{
					Copyset:  backend.Copyset{ID: r.Copyset},
					Pool:     s.GetPool(),
					Replicas: map[backend.ServerID]backend.ReplicaStatus{},
				}
				copysets[c.ID] = c
			}
			addReplicaReport(c, id, r)
		}
		f.servers = append(f.servers, info)
	}
	for _, id := range slices.Sorted(maps.Keys(copysets)) {
		f.copysets = append(f.copysets, *copysets[id])
	}
}

// addReplicaReport adds what one replica says to its copyset: the newest term knows
// the leader and the members.
func addReplicaReport(c *backend.CopysetInfo, server backend.ServerID, status backend.ReplicaStatus) {
	c.Replicas[server] = status
	if len(c.Peers) > 0 && (status.Term < c.Term || status.Term == c.Term && status.Leader == 0) {
		return
	}
	c.Term, c.Leader, c.Peers = status.Term, status.Leader, status.Voters
	slices.SortFunc(c.Peers, cmp.Compare[backend.ServerID])
	if leader, ok := c.Replicas[c.Leader]; ok {
		c.Applied = leader.Applied
	} else {
		c.Applied = status.Applied
	}
}

// addresses resolves the chunkservers that the caller knows.
type addresses map[backend.ServerID]Server

// Server implements remote.Resolver.
func (a addresses) Server(_ context.Context, id backend.ServerID) (backend.ServerInfo, error) {
	s := a[id]
	return backend.ServerInfo{ID: id, Address: s.Address, PeerAddress: s.PeerAddress}, nil
}

// Copyset implements remote.Resolver.
func (a addresses) Copyset(_ context.Context, id backend.CopysetID) (backend.Copyset, error) {
	return backend.Copyset{}, fmt.Errorf("%w: %v: only the MDS knows", backend.ErrNotFound, id)
}
