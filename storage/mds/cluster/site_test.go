package cluster_test

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// byDefault are the options of `curve-nbd mds` without flags.
var byDefault = cluster.Options{Auto: cluster.AutoCopysets{MinServers: 3}}

// site simulates machines whose disks fill and copy, around a real MDS.
type site struct {
	t   *testing.T
	rng *rand.Rand
	db  store.Store
	now *clock
	m   *mds.MDS
	// chunk is the data that a chunk stands for on average, and step what a copy gets done in a round, in bytes.
	chunk, step int64
	disks       []*siteDisk
	machines    int
	groups      map[backend.CopysetID]*siteGroup
	// moved counts the bytes of all copies, and quiet the rounds since anything has changed.
	moved int64
	quiet int
}

type siteDisk struct {
	backend.ServerInfo
	size int64
	dead bool
	book uint64
	held map[backend.CopysetID]*siteGroup
}

type siteGroup struct {
	voters        []backend.ServerID
	leader        backend.ServerID
	term          uint64
	bytes, copied int64
}

func newSite(t *testing.T, opts cluster.Options) *site {
	s := &site{
		t: t, rng: rand.New(rand.NewPCG(1, 1)), db: store.NewMemory(), now: newClock(),
		chunk: 16 << 20, step: 1 << 40, groups: map[backend.CopysetID]*siteGroup{},
	}
	s.restart(opts)
	return s
}

func (s *site) restart(opts cluster.Options) { s.m = newCluster(s.t, s.db, s.now, opts) }

// addMachines adds machines with so many disks each.
func (s *site) addMachines(n, disks int, size int64) {
	for range n {
		s.machines++
		s.addDisks(s.machines, disks, size)
	}
}

func (s *site) addDisks(machine, n int, size int64) {
	for range n {
		host, port := fmt.Sprint("node", machine), 7000+2*len(s.disks)
		info := backend.ServerInfo{UUID: fmt.Sprint("disk", port), Zone: host, Address: fmt.Sprint(host, ":", port), PeerAddress: fmt.Sprint(host, ":", port+1)}
		s.disks = append(s.disks, &siteDisk{ServerInfo: register(s.t, s.m, info), size: size - s.rng.Int64N(size/1000), held: map[backend.CopysetID]*siteGroup{}})
	}
}

func (d *siteDisk) used() (bytes int64) {
	for _, g := range d.held {
		bytes += g.bytes
	}
	return bytes
}

func (s *site) isDead(id backend.ServerID) bool { return s.disks[id-1].dead }

// round has every disk report and obey.
func (s *site) round() {
	s.now.advance(4 * time.Second)
	s.quiet++
	for _, d := range s.disks {
		if d.dead {
			continue
		}
		r := backend.Report{Server: d.ID, UUID: d.UUID, UsedBytes: d.used(), FreeBytes: d.size - d.used(), ReserveBytes: d.size * 3 / 100, Book: d.book}
		for _, id := range slices.Sorted(maps.Keys(d.held)) {
			g := d.held[id]
			for !slices.Contains(g.voters, g.leader) || s.isDead(g.leader) {
				g.leader, g.term = g.voters[s.rng.IntN(len(g.voters))], g.term+1
			}
			r.Replicas = append(r.Replicas, backend.ReplicaStatus{Copyset: id, State: backend.ReplicaOK, Leader: g.leader, Term: g.term, Voters: g.voters, Bytes: g.bytes})
		}
		answer := beat(s.t, s.m, r)
		d.book = answer.Book
		for _, i := range answer.Replicas {
			s.obey(d, i)
		}
	}
}

func (s *site) obey(d *siteDisk, i backend.Instruction) {
	g := s.groups[i.Copyset]
	switch {
	case g == nil:
		g = &siteGroup{voters: i.Peers}
		s.groups[i.Copyset] = g
	case i.Wipe:
		delete(d.held, i.Copyset)
	case g.leader != d.ID:
		return
	case !slices.Equal(g.voters, i.Peers):
		g.copied += s.step
		if g.copied >= g.bytes {
			g.voters, g.copied = i.Peers, 0
			s.moved += g.bytes
		}
	case i.Leader != 0 && i.Leader != d.ID:
		g.leader, g.term = i.Leader, g.term+1
	default:
		return
	}
	s.quiet = 0
	for _, id := range g.voters {
		s.disks[id-1].held[i.Copyset] = g
	}
}

// The rounds without a change after which replicas, and leaders too, have come to rest.
const replicasRest, leadersRest = 6, 80

func (s *site) settle(rest int) {
	s.t.Helper()
	s.quiet = 0
	for rounds := 0; s.quiet < rest; rounds++ {
		s.round()
		if rounds > 2000 {
			s.t.Fatal("the cluster does not come to rest")
		}
	}
}

// write creates a volume, fills its segments, and returns how many chunks each copyset has got.
func (s *site) write(segments int) map[backend.CopysetID]int {
	s.t.Helper()
	name := fmt.Sprint("v", s.rng.Uint64())
	if _, err := s.m.CreateVolume(s.t.Context(), backend.VolumeSpec{Name: name, Size: int64(segments) << 30}); err != nil {
		s.t.Fatal(err)
	}
	lease, err := s.m.OpenVolume(s.t.Context(), name, "gw", backend.OpenExclusive)
	if err != nil {
		s.t.Fatal(err)
	}
	got := map[backend.CopysetID]int{}
	for i := range backend.SegmentIndex(segments) {
		for _, chunk := range allocate(s.t, s.m, lease, i) {
			s.groups[chunk.Copyset].bytes += s.chunk/2 + s.rng.Int64N(s.chunk)
			got[chunk.Copyset]++
		}
	}
	return got
}

// shares returns the least and the most that a disk has of something, as parts of its share by size.
func (s *site) shares(of func(*siteDisk) int64) (least, most float64) {
	var sum, size float64
	least = math.Inf(1)
	for _, d := range s.disks {
		sum, size = sum+float64(of(d)), size+float64(d.size)
		part := float64(of(d)) / float64(d.size)
		least, most = min(least, part), max(most, part)
	}
	return least * size / sum, most * size / sum
}

func (d *siteDisk) leads() (n int64) {
	for _, g := range d.held {
		if g.leader == d.ID {
			n++
		}
	}
	return n
}

func (s *site) wantEven(what string, of func(*siteDisk) int64, within float64) {
	s.t.Helper()
	least, most := s.shares(of)
	s.t.Logf("%d disks, %d copysets: %s from %.3f to %.3f of the share", len(s.disks), len(s.groups), what, least, most)
	if least < 1-within || most > 1+within {
		s.t.Errorf("want %s within %.0f %%", what, 100*within)
	}
}

// wantCopysets also checks that each has three replicas on three machines.
func (s *site) wantCopysets(when string, n int) {
	s.t.Helper()
	s.settle(replicasRest)
	if len(s.groups) != n {
		s.t.Fatalf("%s: %d copysets, want %d", when, len(s.groups), n)
	}
	for id, g := range s.groups {
		machines := map[string]bool{}
		for _, voter := range g.voters {
			machines[s.disks[voter-1].Zone] = true
		}
		if len(machines) != 3 {
			s.t.Fatalf("%s: %v is on %v", when, id, machines)
		}
	}
}
