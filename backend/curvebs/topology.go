package curvebs

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
)

// A backend.CopysetID is the pool and the copyset in decimal digits, so that operators recognise both: 2000017
// is copyset 17 of pool 2.
const copysetsPerPool = 1_000_000

func copysetID(pool, copyset uint32) (id backend.CopysetID, ok bool) {
	whole := uint64(pool)*copysetsPerPool + uint64(copyset)
	return backend.CopysetID(whole), copyset < copysetsPerPool && whole>>32 == 0
}

func poolOf(id backend.CopysetID) *uint32   { return new(uint32(id) / copysetsPerPool) }
func numberOf(id backend.CopysetID) *uint32 { return new(uint32(id) % copysetsPerPool) }

const (
	// peersFresh is how long the peers of a copyset are cached.
	peersFresh = time.Second
	// peersTimeout is how long a caller waits for newer peers before it gets the known ones.
	peersTimeout = 200 * time.Millisecond
)

// server is a chunkserver at one address.
type server struct {
	id backend.ServerID
	// raftAddress is how its peers name it. The link may go to another network.
	raftAddress string
	*link
}

func (s *server) String() string { return fmt.Sprintf("%v at %s", s.id, s.address) }

// topology knows the chunkservers, and which of them have each copyset.
type topology struct {
	mds  *mdsClient
	dial dialFunc
	life *lifetime

	mu       sync.RWMutex // guards all below
	servers  map[backend.ServerID]*server
	copysets map[backend.CopysetID]peerList
}

type peerList struct {
	servers []*server
	fetched time.Time
}

func newTopology(mds *mdsClient, dial dialFunc, life *lifetime) *topology {
	return &topology{mds: mds, dial: dial, life: life,
		servers: make(map[backend.ServerID]*server), copysets: make(map[backend.CopysetID]peerList)}
}

// server returns a chunkserver that the MDS has named, or nil.
func (t *topology) server(id backend.ServerID) *server {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.servers[id]
}

// all returns the chunkservers that the MDS has named.
func (t *topology) all() []*server {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return slices.Collect(maps.Values(t.servers))
}

// serverAt returns the chunkserver with a raft address, or nil if the MDS names none.
func (t *topology) serverAt(ctx context.Context, raftAddress string) *server {
	if s := t.knownAt(raftAddress); s != nil {
		return s
	}
	at, err := netip.ParseAddrPort(raftAddress)
	if err != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var answer curvepb.ChunkserverResponse
	request := &curvepb.ChunkserverRequest{Ip: new(at.Addr().String()), Port: new(uint32(at.Port()))}
	if t.mds.call(ctx, curvepb.GetChunkserver, request, &answer) != nil || answer.Chunkserver == nil {
		return nil
	}
	found := answer.Chunkserver
	return t.note([]*curvepb.Location{{Id: found.Id, Ip: found.Ip, Port: found.Port, ExternalIp: found.ExternalIp}})[0]
}

// knownAt prefers the highest ID, as the chunkserver of a replaced disk gets a new one at its old address.
func (t *topology) knownAt(raftAddress string) (found *server) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for _, s := range t.servers {
		if s.raftAddress == raftAddress && (found == nil || s.id > found.id) {
			found = s
		}
	}
	return found
}

// note records the locations that the MDS has named, and returns their chunkservers.
func (t *topology) note(locations []*curvepb.Location) (servers []*server) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, l := range locations {
		id, port := backend.ServerID(l.GetId()), strconv.Itoa(int(l.GetPort()))
		raftAddress, address := net.JoinHostPort(l.GetIp(), port), net.JoinHostPort(cmp.Or(l.GetExternalIp(), l.GetIp()), port)
		s := t.servers[id]
		if s == nil || s.raftAddress != raftAddress || s.address != address {
			s = &server{id: id, raftAddress: raftAddress, link: &link{address: address, dial: t.dial, life: t.life}}
			t.servers[id] = s
		}
		servers = append(servers, s)
	}
	return servers
}

// peers returns the chunkservers that had a copyset when the MDS was last asked.
func (t *topology) peers(id backend.CopysetID) peerList {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.copysets[id]
}

// freshPeers asks the MDS for the peers of a copyset. Without an answer it returns the known ones.
func (t *topology) freshPeers(ctx context.Context, id backend.CopysetID) ([]*server, error) {
	known := t.peers(id)
	if time.Since(known.fetched) < peersFresh {
		return known.servers, nil
	}
	fetched := make(chan error, 1)
	if !t.life.start(func() { fetched <- t.fetchWithin(mdsTryTimeout, id) }) {
		return nil, backend.ErrClosed
	}
	var enough <-chan time.Time
	if len(known.servers) > 0 {
		enough = time.After(peersTimeout)
	}
	select {
	case err := <-fetched:
		if now := t.peers(id).servers; len(now) > 0 {
			return now, nil
		}
		return nil, cmp.Or(err, fmt.Errorf("%w: %v", backend.ErrNotFound, id))
	case <-enough:
		return known.servers, nil
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: %w", backend.ErrUnreachable, context.Cause(ctx))
	}
}

func (t *topology) fetchWithin(timeout time.Duration, id backend.CopysetID) error {
	ctx, cancel := context.WithTimeout(t.life.ctx, timeout)
	defer cancel()
	return t.fetch(ctx, *poolOf(id), []uint32{*numberOf(id)})
}

// fetchUnknown asks for the peers of the copysets that are not known yet.
func (t *topology) fetchUnknown(ctx context.Context, ids []backend.CopysetID) error {
	slices.Sort(ids)
	byPool := make(map[uint32][]uint32)
	for _, id := range slices.Compact(ids) {
		if len(t.peers(id).servers) == 0 {
			byPool[*poolOf(id)] = append(byPool[*poolOf(id)], *numberOf(id))
		}
	}
	for _, pool := range slices.Sorted(maps.Keys(byPool)) {
		if err := t.fetch(ctx, pool, byPool[pool]); err != nil {
			return err
		}
	}
	return nil
}

func (t *topology) fetch(ctx context.Context, pool uint32, copysets []uint32) error {
	var answer curvepb.CopysetsResponse
	if err := t.mds.call(ctx, curvepb.GetCopysets, &curvepb.CopysetsRequest{Pool: &pool, Copysets: copysets}, &answer); err != nil {
		return fmt.Errorf("chunkservers of pool %d: %w", pool, err)
	}
	for _, c := range answer.Copysets {
		if id, ok := copysetID(pool, c.GetId()); ok {
			peers := peerList{t.note(c.Chunkservers), time.Now()}
			t.mu.Lock()
			t.copysets[id] = peers
			t.mu.Unlock()
		}
	}
	return nil
}
