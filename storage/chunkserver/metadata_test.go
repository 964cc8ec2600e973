package chunkserver

import (
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// TestAServerRemembersTheNewestMetadata, also while the MDS has older ones, and after a restart.
func TestAServerRemembersTheNewestMetadata(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startCluster(t, 1, 1, nil)
		say := func(p backend.Progress) { c.mds.edit(func(m *fakeMDS) { m.metadata = p }) }
		awaitReport := func(want backend.Progress) {
			t.Helper()
			beats := 0
			c.mds.edit(func(m *fakeMDS) { beats = m.beats[1] })
			// The second report from now on is one after an answer.
			c.mds.await(t, "a report", func(m *fakeMDS) bool { return m.beats[1] >= beats+2 && m.reports[1].Metadata == want })
		}
		newest := backend.Progress{History: "b", Restores: 1, Index: 7}
		for _, step := range []struct{ said, known backend.Progress }{
			{backend.Progress{History: "a", Index: 900}, backend.Progress{History: "a", Index: 900}},
			{backend.Progress{History: "a", Index: 899}, backend.Progress{History: "a", Index: 900}},
			{newest, newest},
			{backend.Progress{History: "a", Index: 901}, newest},
			{backend.Progress{History: "c", Restores: 1, Index: 8}, newest},
			{backend.Progress{}, newest},
		} {
			say(step.said)
			awaitReport(step.known)
		}
		c.kill(0)
		c.start(0)
		awaitReport(newest)
	})
}
