//go:build planted && !race

package simcluster

import (
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/tier"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// A new leader serves only once a follower has caught up. If it cannot send the entries, it must give way although it does
// not reach the third server, and so cannot know that the other two are a quorum.
func TestNewLeaderWithAHungDiskGivesWayToServersThatItDoesNotReach(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		behind, elected, away := p.stopWithOneBehind()
		p.elect(elected, behind)
		p.inject(hungDisk, elected, forever)
		defer p.healAllBut(nil)
		defer p.net.Block(elected.host, away.host)()
		away.start()

		p.must(p.inTime("a write", func() error { return p.owner.write(0, p.data) }))
		p.wantData(p.owner)
	})
}

// If the third server is really down, the leader that gives way is the only one that can be elected. Its follower must
// still catch up, although that takes many times as long as the leader's first term, and as the timeout of a request.
func TestOnlyPossibleLeaderBringsASlowFollowerUpToDate(t *testing.T) {
	tier.SkipQuick(t)
	const copying = time.Minute
	withTwoPools(t, func(p twoPools) {
		behind, elected, _ := p.stopWithOneBehind()
		defer p.net.Congest(behind.host, virtual.Congestion{PerByte: copying / volumeBytes})()
		p.elect(elected, behind)

		began, read := time.Now(), make(chan error, 1)
		p.tasks.Go(func() { read <- errOf(p.owner.read(0, volumeBytes)) })
		for ; len(read) == 0; time.Sleep(time.Second) {
			p.refusals.faultsChanged(false) // until the follower has caught up, there is no quorum, and refusals are right
			if time.Since(began) > 10*copying {
				p.t.Fatalf("no leader serves after %v", time.Since(began))
			}
		}
		p.must(<-read)
		p.wantData(p.owner)
	})
}

// stopWithOneBehind stops the three chunkservers of the volume. The first lacks the last writes of all its data.
func (p twoPools) stopWithOneBehind() (behind, second, third *machine) {
	behind, second, third = p.servers[0], p.servers[1], p.servers[2]
	behind.stop(false)
	copy(p.data, p.noise(volumeBytes))
	const piece = 16 << 10
	for off := 0; off < volumeBytes; off += piece {
		p.must(p.owner.write(int64(off), p.data[off:off+piece]))
	}
	time.Sleep(time.Second) // both of the others have all entries
	second.stop(false)
	third.stop(false)
	return behind, second, third
}

// elect starts two chunkservers, and returns as soon as the first, which has the longer log, has won an election.
func (p twoPools) elect(leader, follower *machine) {
	follower.start()
	leader.start()
	for began := time.Now(); time.Since(began) < progressBound; time.Sleep(50 * time.Microsecond) {
		for i := range p.copysets {
			if node := p.record.node(leader, backend.CopysetID(i+1)); node != nil && node.Leading() {
				return
			}
		}
	}
	p.t.Fatal("the server with the longer log is not elected")
}
