//go:build planted && !race

package simcluster

import (
	"fmt"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

const (
	localPort     = 6712
	followerReads = "read: a follower serves it"
)

// localNet is a pb.LocalNet on the simulated network. A gateway counts as being on the machine of the chunkserver whose
// host is its site. It has a host of its own all the same, so that faults can part the two.
type localNet struct {
	*virtual.Process
	site string
}

func (l localNet) Site(net.Addr) string { return l.site }

func (l localNet) Listen() (net.Listener, string, error) {
	return l.Process.Listen(localPort), fmt.Sprintf("%s:%d", l.site, localPort), nil
}

// nearServer returns the index of the chunkserver that is near a gateway. The cluster may have fewer.
func (c *cluster) nearServer(gateway int) int { return (int(c.seed/16%4) + gateway) % 4 }

// cutOffWithAFollower cuts a writer's machine off, with its gateway and a follower. Another gateway takes the volume over.
// The follower must soon stop serving the former writer.
func (n *nemesis) cutOffWithAFollower() error {
	i := slices.IndexFunc([]int{0, 1}, func(i int) bool { return n.nearServer(i) < len(n.servers) })
	g, near := n.gateways[i].Load(), n.servers[n.nearServer(i)]
	if _, err := n.meta.CreateVolume(n.life, volumeSpec("cut", segmentBytes, segmentBytes)); err != nil {
		return err
	}
	former, err := g.open("cut", backend.OpenExclusive, nil)
	if err != nil {
		return err
	}
	defer former.close()
	former.soleWriter = true
	if err := n.inTime("a write", func() error { return former.write(0, n.noise(segmentBytes)) }); err != nil {
		return err
	}
	time.Sleep(time.Second) // The followers learn of the commit.

	n.inject(fault{name: "cut off with its gateway", inject: func(n *nemesis, _ *machine) func() {
		var heals []func()
		for _, other := range slices.DeleteFunc(n.machines(), func(m *machine) bool { return m == near }) {
			for _, host := range []string{near.host, g.host} {
				heals = append(heals, n.net.Block(host, other.host), n.net.Block(other.host, host))
			}
		}
		return together(heals)
	}}, near, forever)
	defer n.healAllBut(nil)
	err = n.inTime("a takeover", func() error {
		next, err := g.otherGateway().open("cut", backend.OpenTakeOver, nil)
		if err != nil {
			return err
		}
		defer next.close()
		return next.write(0, n.noise(segmentBytes))
	})
	if err != nil {
		return err
	}
	time.Sleep(time.Second)
	outcomes := make(chan error, segmentBytes/chunkBytes)
	for off := int64(0); off < segmentBytes; off += chunkBytes {
		n.tasks.Go(func() { outcomes <- errOf(former.read(off, blockBytes)) })
	}
	time.Sleep(time.Second)
	for len(outcomes) > 0 {
		if <-outcomes == nil {
			return fmt.Errorf("a gateway that is cut off still reads, a second after it has lost the volume")
		}
	}
	return nil
}

// readTimes reads blocks of the whole volume, one at a time, and returns how long that took, in order.
func (p twoPools) readTimes(count int) (took []time.Duration) {
	for range count {
		off, began := below(p.cluster, int64(volumeBytes/blockBytes))*blockBytes, time.Now()
		got, err := p.owner.read(off, blockBytes)
		if err != nil || !slices.Equal(got, p.data[off:off+blockBytes]) {
			p.t.Fatalf("wrong data at %d (%v)", off, err)
		}
		took = append(took, time.Since(began))
	}
	slices.Sort(took)
	return took
}

func TestGatewayReadsFromTheReplicaOnItsMachine(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		near := p.servers[p.nearServer(0)]
		for _, p.owner.soleWriter = range []bool{true, false} {
			time.Sleep(time.Second)
			p.readTimes(50) // It learns the positions.
			var before []int64
			for _, m := range p.servers {
				before = append(before, m.disk.dataRead.Load())
			}
			served := planted.Count(followerReads)
			p.readTimes(200)
			if planted.Count(followerReads) == served {
				t.Errorf("sole writer %v: no follower has served a read", p.owner.soleWriter)
			}
			for i, m := range p.servers {
				if read := m.disk.dataRead.Load() - before[i]; m != near && read > 0 {
					t.Errorf("sole writer %v: %s is far, and has read %d bytes", p.owner.soleWriter, m.host, read)
				}
			}
		}
	})
}

func TestSlowOrSilentReplicaCostsAReaderLittle(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		p.owner.soleWriter = true
		for name, fault := range map[string]func(*machine) func(){
			"slow": func(m *machine) func() {
				return p.net.Congest(m.host, virtual.Congestion{Delay: 50 * time.Millisecond})
			},
			"silent": func(m *machine) func() { return p.net.Block(m.host, p.owner.g.host) },
		} {
			for _, m := range p.servers[:3] {
				time.Sleep(2 * probeTime)
				usual := p.readTimes(500)
				heal := fault(m)
				took := p.readTimes(1000)
				heal()
				if p99, worst := took[990], took[999]; p99 > 2*usual[499] || worst > 20*time.Millisecond {
					t.Errorf("%s is %s: the p99 of reads is %v, and the worst takes %v; otherwise it takes %v", m.host, name, p99, worst, usual[499])
				}
			}
		}
	})
}

// probeTime is how long a gateway takes to try a slow replica again.
const probeTime = time.Second

// A gateway shares the buffer of a read with its machine's chunkservers only if the range is near.
func TestOnlyDataWithAReplicaOnTheMachineIsNear(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		g := p.owner.g
		want := func(what string, o *open, length int64, near bool) {
			t.Helper()
			p.must(errOf(o.read(0, length)))
			time.Sleep(time.Second) // The gateway hears from all replicas.
			if o.IsNear(0, length) != near {
				t.Errorf("%s: near is %v", what, !near)
			}
		}
		cloneOf := func(name string) *open {
			p.must(errOf(p.meta.CreateSnapshots(p.life, []string{name + "@s"})))
			snapshot, err := p.meta.Volume(p.life, name+"@s")
			p.must(err)
			p.must(errOf(p.meta.CloneVolume(p.life, snapshot.ID, name+"-clone")))
			clone, err := g.open(name+"-clone", backend.OpenExclusive, nil)
			p.must(err)
			return clone
		}
		spec := volumeSpec("far", volumeBytes, segmentBytes)
		spec.Pool = secondPool
		p.must(errOf(p.meta.CreateVolume(p.life, spec)))
		far, err := g.open("far", backend.OpenExclusive, nil)
		p.must(err)
		p.must(far.write(0, p.data))

		want("a volume", p.owner, volumeBytes, true)
		want("its clone", cloneOf("v"), volumeBytes, true)
		want("a volume in a pool of other machines", far, blockBytes, false)
		want("its clone", cloneOf("far"), blockBytes, false)
	})
}
