package target_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"testing"

	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/iscsi"
)

const (
	largeVolume = 48 * mib
	// large is the length of a command that takes several pieces, the last of them odd.
	large = 9*mib + 3*blockSize
	// piece is the most that is moved at once.
	piece = gateway.ClientMaxBytes / 2
)

// blocks16 is a CDB of 16 bytes with block and count.
func blocks16(code, flags byte, lba, blocks int) []byte {
	b := make([]byte, 16)
	b[0], b[1] = code, flags
	binary.BigEndian.PutUint64(b[2:], uint64(lba))
	binary.BigEndian.PutUint32(b[10:], uint32(blocks))
	return b
}

func read16(lba, blocks int) []byte  { return blocks16(0x88, 0, lba, blocks) }
func write16(lba, blocks int) []byte { return blocks16(0x8a, 0, lba, blocks) }

// agreements are what initiators with other ideas of how data goes agree on.
var agreements = map[string][]string{
	"as Linux": {"InitialR2T=No", "ImmediateData=Yes", "MaxRecvDataSegmentLength=262144", "FirstBurstLength=262144", "MaxBurstLength=16776192"},
	"small bursts, digests": {"InitialR2T=No", "ImmediateData=No", "MaxRecvDataSegmentLength=8192", "FirstBurstLength=512", "MaxBurstLength=65024",
		"HeaderDigest=CRC32C", "DataDigest=CRC32C"},
	"nothing unasked": {"InitialR2T=Yes", "ImmediateData=No", "MaxRecvDataSegmentLength=100000", "MaxBurstLength=1000000"},
}

// attach has as much of the data go unasked as the initiator agreed on.
func (c *command) attach(agreement string) {
	switch agreement {
	case "as Linux":
		c.attached, c.unsolicited = 64*kib, 192*kib
	case "small bursts, digests":
		c.unsolicited = 512
	}
}

// Commands that move more than one client may hold, by every agreement; with little memory
// all of them, and with much of it WRITE.
func TestLargeCommands(t *testing.T) {
	data := pattern(large, 3)
	const blocks = large / blockSize
	for name, keys := range agreements {
		for _, memory := range []int64{0, 4 * mib} {
			t.Run(fmt.Sprintf("%s/memory=%d", name, memory), func(t *testing.T) {
				p := serve(t, setup{size: largeVolume, gateway: gateway.Options{MaxBytes: memory}})
				i := p.login(t, keys...)
				send := func(cdb []byte, data []byte) result {
					t.Helper()
					c := command{cdb: cdb, write: true, expected: len(data), data: data}
					c.attach(name)
					return i.do(c)
				}
				writes := map[string][]byte{"WRITE(16)": write16(1, blocks)}
				if memory != 0 {
					writes["WRITE AND VERIFY(16)"] = blocks16(0x8e, 2, 1, blocks)
					writes["ORWRITE(16)"] = blocks16(0x8b, 0, 1, blocks)
				}
				for what, cdb := range writes {
					t.Run(what, func(t *testing.T) {
						i.t = t
						i.do(command{cdb: unmap(), write: true, expected: 24, data: unmapped(blocks + 1)}).wants(t, good, 0)
						if r := send(cdb, data); r.status != good || r.residual != (iscsi.Residual{}) {
							t.Fatal(r)
						}
						r := i.do(command{cdb: read16(1, blocks), read: true, expected: large})
						r.wants(t, good, 0)
						if r.residual != (iscsi.Residual{}) || !bytes.Equal(r.data, data) {
							t.Fatalf("not what was written: %v", r)
						}
					})
				}
				i.t = t
				if memory == 0 {
					return
				}
				verify := blocks16(0x8f, 2, 1, blocks)
				send(verify, data).wants(t, good, 0)
				other := bytes.Clone(data)
				other[large-1]++
				r := send(verify, other)
				r.wants(t, checkCondition, 0x1d00)
				if be32(r.sense[3:]) != large-1 {
					t.Errorf("differs at byte %d, want %d", be32(r.sense[3:]), large-1)
				}
				i.alive()
			})
		}
	}
}

func unmap() []byte { return []byte{0x42, 0, 0, 0, 0, 0, 0, 0, 24, 0} }

// unmapped is the parameter list of an UNMAP of the first blocks.
func unmapped(blocks int) []byte {
	b := make([]byte, 24)
	b[1], b[3] = 22, 16
	binary.BigEndian.PutUint32(b[16:], uint32(blocks))
	return b
}

// The longest that there is, and one block more.
func TestLongestCommand(t *testing.T) {
	const most = 32 * mib / blockSize
	p := serve(t, setup{size: largeVolume})
	i := p.login(t, agreements["as Linux"]...)
	data := pattern(most*blockSize, 5)
	i.do(command{cdb: write16(8, most), write: true, expected: len(data), data: data}).wants(t, good, 0)
	if r := i.do(command{cdb: read16(8, most), read: true, expected: len(data)}); r.status != good || !bytes.Equal(r.data, data) {
		t.Errorf("not what was written: %v", r)
	}
	i.do(command{cdb: read16(0, most+1), read: true, expected: len(data) + blockSize}).wants(t, checkCondition, 0x2400)
}

func TestResidualsOfLargeCommands(t *testing.T) {
	p := serve(t, setup{size: largeVolume})
	i := p.login(t, agreements["as Linux"]...)
	data := pattern(large+blockSize, 3)
	i.do(command{cdb: write16(0, large/blockSize), write: true, expected: large, data: data}).wants(t, good, 0)
	for _, c := range []struct {
		name    string
		command command
		bytes   int
		want    iscsi.Residual
	}{
		{"read of less than expected", command{cdb: read16(0, large/blockSize), read: true, expected: large + 100}, large, iscsi.Residual{Under: true, Count: 100}},
		{"read of more than expected", command{cdb: read16(0, large/blockSize), read: true, expected: 5*mib + 100}, 5*mib + 100, iscsi.Residual{Over: true, Count: large - 5*mib - 100}},
		{"read, one piece expected", command{cdb: read16(0, large/blockSize), read: true, expected: piece}, piece, iscsi.Residual{Over: true, Count: large - piece}},
		{"write of less than expected", command{cdb: write16(0, large/blockSize), write: true, expected: large + blockSize, data: data}, 0, iscsi.Residual{Under: true, Count: blockSize}},
		{"write of more than expected", command{cdb: write16(0, large/blockSize), write: true, expected: 5 * mib, data: data}, 0, iscsi.Residual{Over: true, Count: large - 5*mib}},
	} {
		t.Run(c.name, func(t *testing.T) {
			i.t = t
			r := i.do(c.command)
			if r.status != good || r.residual != c.want || !bytes.Equal(r.data, data[:c.bytes]) {
				t.Errorf("%v, want %d bytes and residual %+v", r, c.bytes, c.want)
			}
		})
	}
}

// halfWritten begins a large write, and returns the R2T that follows its first piece.
func (i *initiator) halfWritten() (c command, next iscsi.R2T) {
	i.t.Helper()
	c = command{cdb: write16(0, large/blockSize), write: true, expected: large, data: pattern(large, 9)}
	i.start(&c)
	for next = i.wantR2T(&c); next.BufferOffset < piece; next = i.wantR2T(&c) {
		i.raw(i.dataOut(&c, next.TargetTransferTag, int(next.BufferOffset), int(next.DesiredLength), 64*kib))
	}
	return c, next
}

func TestLargeWriteIsEndedBetweenPieces(t *testing.T) {
	for _, f := range []iscsi.TaskFunction{iscsi.AbortTask, iscsi.AbortTaskSet, iscsi.LogicalUnitReset} {
		t.Run(names[f], func(t *testing.T) {
			p := serve(t, setup{size: largeVolume})
			i := p.login(t)
			c, next := i.halfWritten()
			if got := i.managed(i.manage(iscsi.TaskRequest{Function: f, ReferencedTaskTag: c.tag, RefCmdSN: i.cmdSN - 1})); got != iscsi.TaskComplete {
				t.Fatalf("result %d", got)
			}
			i.raw(i.dataOut(&c, next.TargetTransferTag, int(next.BufferOffset), int(next.DesiredLength), 64*kib))
			i.ready(0)
			if b := i.load(0, piece/blockSize, 8); b[5] != 0 {
				t.Error("data of an ended command was written")
			}
			if got := int(i.maxCmdSN - i.cmdSN + 1); got != 128 {
				t.Errorf("window of %d commands afterwards", got)
			}
		})
	}
}

// What shuts an initiator out does so between the pieces of its command too.
func TestLargeWriteIsFencedBetweenPieces(t *testing.T) {
	p := serve(t, setup{size: largeVolume})
	i, other := p.login(t), p.loginAs(t, otherName)
	c, next := i.halfWritten()
	other.do(command{cdb: []byte{0x16, 0, 0, 0, 0, 0}}).wants(t, good, 0) // RESERVE(6)
	i.raw(i.dataOut(&c, next.TargetTransferTag, int(next.BufferOffset), int(next.DesiredLength), 64*kib))
	r := i.finish(&c)
	if r.status != reservationConflict || r.residual.Count != large-piece {
		t.Errorf("%v, want a reservation conflict with %d bytes left", r, large-piece)
	}
	if b := other.load(0, piece/blockSize, 8); b[5] != 0 {
		t.Error("an initiator that was shut out has written")
	}
}

// An initiator that aborts a large read while it is sent gets nothing of it afterwards.
func TestLargeReadIsAbortedWhileItIsSent(t *testing.T) {
	p := serve(t, setup{size: largeVolume})
	i := p.login(t)
	for _, after := range []int{0, 1, 16, 17, 30} { // PDUs
		c := command{cdb: read16(0, large/blockSize), read: true, expected: large}
		i.start(&c)
		for range after {
			i.want(iscsi.OpDataIn)
		}
		tag := i.manage(iscsi.TaskRequest{Function: iscsi.AbortTask, ReferencedTaskTag: c.tag, RefCmdSN: i.cmdSN - 1})
		i.managedAmong(tag)
		i.alive()
		if got := int(i.maxCmdSN - i.cmdSN + 1); got != 128 {
			t.Errorf("window of %d commands after an abort behind %d PDUs", got, after)
		}
	}
}

// A read that ends in its second piece tells how much came, and how many PDUs.
func TestLargeReadIsEndedByAnother(t *testing.T) {
	p := serve(t, setup{size: largeVolume})
	i, other := p.login(t), p.loginAs(t, otherName)
	data := pattern(large, 4)
	i.do(command{cdb: write16(0, large/blockSize), write: true, expected: large, data: data}).wants(t, good, 0)
	p.chunks.closeAfter(piece / chunkSize)
	c := command{cdb: read16(0, large/blockSize), read: true, expected: large}
	i.start(&c)
	var r result
	for len(r.data) < piece {
		i.take(&c, &r, i.recv())
	}
	p.chunks.wait(t)
	tag := other.manage(iscsi.TaskRequest{Function: iscsi.LogicalUnitReset})
	other.quiet()
	p.chunks.open()
	if got := other.managed(tag); got != iscsi.TaskComplete {
		t.Fatalf("result %d", got)
	}
	i.take(&c, &r, i.recv())
	if r.status != taskAborted || !bytes.Equal(r.data, data[:piece]) || r.residual.Count != large-piece {
		t.Errorf("%v, want TASK ABORTED after %d bytes", r, piece)
	}
}

// An initiator that goes away in the middle leaves nothing behind: serve looks at that.
func TestLargeCommandsOfLostConnections(t *testing.T) {
	p := serve(t, setup{size: largeVolume})
	for _, c := range []command{
		{cdb: read16(0, large/blockSize), read: true, expected: large},
		{cdb: write16(0, large/blockSize), write: true, expected: large, data: make([]byte, large)},
	} {
		for _, pdus := range []int{1, 17, 30} {
			i := p.login(t)
			c := c
			i.start(&c)
			var r result
			for range pdus {
				i.take(&c, &r, i.recv())
			}
			i.close()
		}
	}
	p.login(t).alive()
}

// An initiator that stops in the middle of many large writes is asked for no more than it
// may hold, and keeps nobody else from going on.
func TestLargeWritesLeaveOthersTheirTurns(t *testing.T) {
	p := serve(t, setup{size: largeVolume, gateway: smallGateway})
	hung := p.loginAs(t, otherName)
	const writes = 50
	for range writes {
		hung.start(&command{cdb: write16(0, large/blockSize), write: true, expected: large, data: make([]byte, large), attached: 32 * kib})
	}
	i := p.login(t)
	data := pattern(large, 7)
	i.do(command{cdb: write16(0, large/blockSize), write: true, expected: large, data: data}).wants(t, good, 0)
	if r := i.do(command{cdb: read16(0, large/blockSize), read: true, expected: large}); !bytes.Equal(r.data, data) {
		t.Errorf("not what was written: %v", r)
	}
	asked := 0
	tag := hung.nop(true, nil)
	for a := hung.recv(); a.InitiatorTaskTag() != tag; a = hung.recv() {
		asked++
	}
	if asked == 0 || asked > 25 {
		t.Errorf("asked for the data of %d of %d writes", asked, writes)
	}
}

// Large and small ones of several sessions at once, with less memory than they ask for.
func TestLargeCommandsOfManyAtOnce(t *testing.T) {
	p := serve(t, setup{size: largeVolume, gateway: smallGateway})
	data := make([]byte, large)
	done := make(chan struct{})
	for n := range 3 {
		i := p.loginAs(t, initiatorName+string(rune('a'+n)))
		go func() {
			defer func() { done <- struct{}{} }()
			var all []*command
			for range 2 {
				all = append(all,
					&command{cdb: write16(0, large/blockSize), write: true, expected: large, data: data, attached: 32 * kib},
					&command{cdb: read16(0, large/blockSize), read: true, expected: large},
					&command{cdb: read10(0, 8), read: true, expected: 4096})
			}
			if ends := i.run(all); ends[good] != len(all) {
				t.Errorf("session %d: %v", n, ends)
			}
		}()
	}
	for range 3 {
		<-done
	}
}
