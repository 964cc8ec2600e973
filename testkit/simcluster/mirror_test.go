//go:build planted && !race

package simcluster

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/nbd/mirror"
	"github.com/opencurve/curve-nbd/testkit/tier"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// Two stores mirror a pair of volumes over a slow link, through crashes, partitions, full disks, damaged blocks, growth,
// rollbacks, restores, and promotions and demotions in any order. Clients must never see half a round, and no state may be lost
// that no command has given up. The two lowest bits of the seed say which sites are clusters.
func TestMirrorsShowWholeRoundsAndLoseNothing(t *testing.T) {
	for i := range cmp.Or(*seeds, tier.Size[uint64](2, 40)) {
		t.Run(fmt.Sprint("seed ", *firstSeed+i), func(t *testing.T) {
			withMirror(t, *firstSeed+i, func(m *mirrorStory) {
				for range tier.Size(20, 60) {
					m.sites[m.rnd.IntN(2)].step()
				}
			})
		})
	}
}

func TestRestoredMetadataOfADemotedSiteShowNoHalfRound(t *testing.T) {
	withMirror(t, 1, func(m *mirrorStory) {
		a, b := m.sites[0], m.sites[1]
		m.must(errOf(a.any().mirrors.Demote(m.t.Context(), "a", false)))
		m.must(errOf(b.any().mirrors.Promote(m.t.Context(), "a", false)))
		a.head, b.head = nil, a.head
		b.write()
		a.restore()
		if got := a.status(); got.State != "doubtful" {
			t.Errorf("the site is %+v", got)
		}
	})
}

func TestGrowthThatRestoredMetadataHaveForgottenLeavesNoDataInARound(t *testing.T) {
	withMirror(t, 3, func(m *mirrorStory) {
		a, b, ctx := m.sites[0], m.sites[1], m.t.Context()
		a.snapshot()
		m.must(errOf(a.any().mirrors.Sync(ctx, "a")))
		b.promote(true)
		for _, s := range m.sites {
			m.must(errOf(s.any().ResizeVolume(ctx, "a", volumeBytes)))
		}
		a.change(0, 16)
		a.snapshot()
		a.restore()
		m.insist(func() error { return errOf(a.any().mirrors.Demote(ctx, "a", true)) })
		a.observe(true)
		m.insist(func() error { return errOf(b.any().mirrors.Sync(ctx, "a")) })
		a.check()
	})
}

const mirrorBlocks, mirrorStride = 16, volumeBytes / 16

// fullCopyTime is enough for all snapshots of a story at the lowest rate.
const fullCopyTime = 10 * time.Minute

var mirrored = []string{"a", "b"}

// contents has, for some blocks of both volumes, the number of the write that has filled it.
type contents [2][mirrorBlocks]uint32

type mirrorStory struct {
	t       *testing.T
	rnd     *rand.Rand
	wan     *virtual.Network
	sites   [2]*mirrorSite
	running sync.WaitGroup
	log     []string
	writes  uint32
	// until has all states that a primary has had, with the last time at which one had it.
	until map[contents]time.Time
	// snapshots has those of users and of forced demotions.
	snapshots map[string]contents
	// handedOver is the state of the last planned demotion, unless a restore has come since.
	handedOver *contents
}

func withMirror(t *testing.T, seed uint64, tell func(*mirrorStory)) {
	planted.Simulate()
	virtual.Run(t, func(t *testing.T) {
		m := &mirrorStory{t: t, rnd: rand.New(rand.NewPCG(seed, 3)), wan: virtual.NewNetwork(seed), until: map[contents]time.Time{}, snapshots: map[string]contents{}}
		defer m.running.Wait()
		for i := range m.sites {
			m.sites[i] = &mirrorSite{mirrorStory: m, number: i}
			m.sites[i].found(seed>>i&1 == 1)
			defer m.sites[i].close()
		}
		m.wan.Congest(m.sites[0].host(0), virtual.Congestion{Delay: 25 * time.Millisecond})
		m.begin()
		tell(m)
		m.conclude()
	})
}

func (m *mirrorStory) note(format string, args ...any) {
	m.log = append(m.log, time.Now().Format("04:05.000 ")+fmt.Sprintf(format, args...))
}

func (m *mirrorStory) must(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatalf("%v, after:\n%s", err, strings.Join(m.log, "\n"))
	}
}

func (m *mirrorStory) demand(holds bool, format string, args ...any) {
	m.t.Helper()
	if !holds {
		m.must(fmt.Errorf(format, args...))
	}
}

// insist repeats what the lease of a dead gateway, a reader or a partition may keep from succeeding.
func (m *mirrorStory) insist(try func() error) {
	m.t.Helper()
	m.insistFor(settleTime, try)
}

func (m *mirrorStory) insistFor(limit time.Duration, try func() error) {
	m.t.Helper()
	err := try()
	for end := time.Now().Add(limit); err != nil && time.Now().Before(end); err = try() {
		time.Sleep(time.Second)
	}
	m.must(err)
}

func (m *mirrorStory) begin() {
	first := m.sites[0]
	first.head = new(contents)
	for i, name := range mirrored {
		m.must(errOf(first.any().CreateVolume(m.t.Context(), volumeSpec(name, volumeBytes/2, volumeBytes))))
		first.change(i, 8)
	}
	for _, s := range m.sites {
		to := mirror.Settings{Volumes: mirrored, To: s.other().uris(), Every: new(3 * time.Second), BPS: new(int64(2048 << (2 * m.rnd.IntN(3))))}
		m.must(errOf(s.any().mirrors.Set(m.t.Context(), to)))
	}
	m.insist(func() error { return errOf(first.any().mirrors.Sync(m.t.Context(), "a")) })
	m.sites[0].backUp()
	m.sites[1].backUp()
}

// conclude does what an operator would, after which the rounds alone must make both sites equal.
func (m *mirrorStory) conclude() {
	ctx, s := m.t.Context(), m.sites[m.rnd.IntN(2)]
	if s.head == nil && (s.other().head != nil || s.status().LagSeconds == nil) {
		s = s.other()
	}
	m.note("site %d goes on", s.number)
	if s.head == nil && s.status().LagSeconds == nil { // Restores have taken the rounds of both.
		m.must(errOf(s.any().mirrors.Remove(ctx, "a")))
		return
	}
	m.insist(func() error { return errOf(s.any().mirrors.Promote(ctx, "a", true)) })
	s.observe(true)
	s.cure()
	s.write()
	name := s.snapshot()
	m.insistFor(fullCopyTime, func() error {
		if s.status().State == "refused" {
			_, _ = s.other().any().mirrors.Demote(ctx, "a", true)
			s.other().observe(true)
		}
		if got, err := s.other().read(""); err != nil || got != *s.head {
			return fmt.Errorf("the sites stay %+v and %+v (%v)", s.status(), s.other().status(), err)
		}
		return errOf(s.other().read("@" + name))
	})
	s.checkSnapshots()
	s.other().checkSnapshots()
}

func (s *mirrorSite) step() {
	steps := []func(){
		s.write, s.write, s.write, s.other().write, s.other().write, s.grow, s.rollBack, s.removeSnapshot, func() { s.snapshot() },
		s.crash, s.crashServer, s.partition, s.backUp, s.checkSnapshots, s.endure, s.endure, s.endure,
		func() { s.demote(false); s.other().promote(false) }, func() { s.demote(s.rnd.IntN(2) == 0) }, func() { s.promote(s.rnd.IntN(3) > 0) },
	}
	if s.rnd.IntN(2) == 0 {
		steps = append(steps, s.restore)
	}
	if s.other().status().State == "refused" {
		steps = append(steps, slices.Repeat([]func(){func() { s.demote(true) }}, 8)...)
	}
	steps[s.rnd.IntN(len(steps))]()
	time.Sleep(time.Duration(s.rnd.Int64N(int64(4 * time.Second))))
	s.check()
	s.other().check()
}

func (s *mirrorSite) status() api.Mirror {
	var all []api.Mirror
	s.insist(func() (err error) { all, err = s.any().mirrors.List(s.t.Context(), "a"); return err })
	return all[0]
}

// read returns what clients get under the names of the volumes with a suffix.
func (s *mirrorSite) read(suffix string) (c contents, _ error) {
	g, data := s.any(), make([]byte, blockBytes)
	var round [2]string
	for i, name := range mirrored {
		h, err := g.Attach(g.life, attach.Request{Volume: name + suffix, Policy: attach.Roaming, Kind: attach.Library})
		if err != nil {
			return c, err
		}
		defer h.Release()
		_, round[i], _ = backend.SplitSnapshot(h.Info().Name)
		for block := range h.Info().Size / mirrorStride {
			err := h.Read(g.life, data, block*mirrorStride)
			c[i][block] = binary.BigEndian.Uint32(data)
			if write, rotten := s.rotten[position{i, block}]; rotten && errors.Is(err, backend.ErrChecksum) {
				c[i][block] = write
			} else if err != nil {
				return c, err
			}
		}
	}
	if round[0] != round[1] {
		return c, fmt.Errorf("the volumes show the rounds %q", round)
	}
	return c, nil
}

func (s *mirrorSite) contents(suffix string) (c contents) {
	s.t.Helper()
	s.insist(func() (err error) { c, err = s.read(suffix); return err })
	return c
}

func (s *mirrorSite) check() {
	status := s.status()
	s.demand(status.Role == "primary" == (s.head != nil), "site %d has become %+v without a command", s.number, status)
	if s.head != nil {
		got := s.contents("")
		s.demand(got == *s.head, "the primary %d has %v, want %v", s.number, got, *s.head)
	} else if status.LagSeconds != nil {
		s.checkWhole(s.contents(""), status.SyncedAt)
	}
}

// checkWhole demands a state that a primary has had at a time or later.
func (s *mirrorSite) checkWhole(got contents, at string) {
	until, was := s.until[got]
	s.demand(was, "site %d shows %v, which no primary has had", s.number, got)
	current := slices.ContainsFunc(s.sites[:], func(o *mirrorSite) bool { return o.head != nil && *o.head == got })
	s.demand(current || until.UTC().Format(time.RFC3339) >= at, "site %d claims the writes up to %s, and shows %v, which ended at %v", s.number, at, got, until)
}

func (s *mirrorSite) checkSnapshots() {
	for _, name := range slices.Sorted(maps.Keys(s.snapshots)) {
		got, err := s.read("@" + name)
		if err != nil && s.keeps[name] {
			got, err = s.contents("@"+name), nil
		}
		s.demand(err != nil || got == s.snapshots[name], "%s at site %d has %v, want %v", name, s.number, got, s.snapshots[name])
	}
}

// become notes that a primary has another state now, or none.
func (s *mirrorSite) become(next *contents) {
	for _, c := range []*contents{s.head, next} {
		if c != nil {
			s.until[*c] = time.Now()
		}
	}
	s.head = next
}
