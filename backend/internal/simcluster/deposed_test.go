//go:build planted && !race

package simcluster

import (
	"slices"
	"testing"
	"time"
)

// A leader that was cut off lacks its successor's changes, and does not know yet that it was deposed. A member that
// restarts with those changes must not conclude that the group was set back to old copies.
func TestMDSRestartsBesideADeposedLeader(t *testing.T) {
	withTwoPools(t, func(p twoPools) {
		deposed := p.record.leader(mdsGroup)
		others := slices.DeleteFunc(slices.Clone(p.mds), func(m *machine) bool { return m == deposed })
		var heals []func()
		for _, m := range others {
			heals = append(heals, p.net.Block(deposed.host, m.host), p.net.Block(m.host, deposed.host))
		}
		p.must(p.await("a successor leads", func() bool { return slices.Contains(others, p.record.leader(mdsGroup)) }))
		time.Sleep(100 * time.Millisecond) // it commits the first change of its term
		successor := p.record.leader(mdsGroup)
		for _, m := range others {
			m.stop(true) // a power cut also drops the packets that would tell of the new term
		}
		for _, heal := range heals {
			heal()
		}

		successor.start()
		p.must(p.await("the successor runs again", successor.serves))
		p.must(errOf(p.meta.CreateVolume(p.life, volumeSpec("w", volumeBytes, segmentBytes))))
	})
}
