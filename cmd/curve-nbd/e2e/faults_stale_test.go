//go:build !quick

package e2e

import (
	"bytes"
	"syscall"
	"testing"

	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestFormerOwnerForgetsEmptySegments, tier.Faults)

// TestFormerOwnerForgetsEmptySegments: a gateway has read from a segment that nobody had
// written to. Once another one has taken the volume and writes there, the first must not
// answer with the zeros that it remembers, by either protocol. Only its sole writer may, which reads its own last state.
func TestFormerOwnerForgetsEmptySegments(t *testing.T) {
	parallelInShortForm(t)
	f := startFleet(t, fleetOptions{copysets: 6, defaultLease: true})
	former := f.rival("former", "--take-over", "--iscsi-listen", "127.0.0.1:0")
	owner := f.rival("owner", "--take-over", "--iscsi-portal-group", "2")
	disk := former.newManySegments("disk")
	former.must("target", "create", vm1)
	former.must("lun", "add", vm1, disk.name)
	former.must("acl", "add", vm1, "any")
	nothing := func() {}
	for i, c := range []struct {
		name       string
		begin, end func() // of what happens to the former owner around the take-over
	}{
		{"idle", nothing, nothing},
		{"cut off from the MDS", former.loseMDS, nothing},
		{"stood still", former.standStill, func() { former.signal(syscall.SIGCONT) }},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Cleanup(f.net.Heal)
			// Segments that no other part uses.
			used, empty := int64(2*i)*disk.every, int64(2*i+1)*disk.every
			nbd, iscsi := connect(t, former.opener(disk.name)), former.login(t, host1)
			must(t, beginWrite(nbd, used).wait(t))
			zeros, news, data := make([]byte, 512), bytes.Repeat([]byte("news"), 512/4), make([]byte, 512)
			if err := nbd.Read(t.Context(), data, empty); err != nil || !bytes.Equal(data, zeros) {
				t.Fatalf("%.8x, %v where nobody has written", data, err)
			}
			// The last part's session may have kept the unit open, in standby. It becomes active within a second.
			former.eventually("iSCSI does not read", func() bool { return iscsi.do(read10(empty), nil, 512).status == scsiGood })

			c.begin()
			now := connect(t, owner.opener(disk.name))
			must(t, now.Write(t.Context(), news, empty))
			c.end()
			// Without an MDS it may take a refusal by the chunkservers until it knows.
			read := begin(func() error { return nbd.Read(t.Context(), data, empty) })
			iscsi.start(read10(empty), nil, 512)
			if w := beginWrite(nbd, used); w.wait(t) == nil || w.took > failWithin {
				t.Errorf("a write through the former owner ended after %v: %v", w.took, w.err)
			}
			if read.wait(t) == nil && !bytes.Equal(data, news) && !bytes.Equal(data, zeros) || read.took > failWithin {
				t.Errorf("the former owner answers NBD after %v with %.8x, %v", read.took, data, read.err)
			}
			if r := iscsi.finish(); r.status == scsiGood && !bytes.Equal(r.data, news) {
				t.Errorf("the former owner answers iSCSI with %.8x", r.data)
			}
			if err := now.Read(t.Context(), data, empty); err != nil || !bytes.Equal(data, news) {
				t.Errorf("the new owner reads %.8x, %v", data, err)
			}
		})
	}
}
