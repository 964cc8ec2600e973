package target_test

import (
	"bytes"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/nvme/internal/wire"
	"github.com/opencurve/curve-nbd/nvme/nvmetest"
	"github.com/opencurve/curve-nbd/nvme/target"
)

func TestRandomCommandsMatchAModel(t *testing.T) {
	for seed, framing := range []wire.Framing{{}, {HeaderDigest: true, Alignment: 2}, {DataDigest: true}, {HeaderDigest: true, DataDigest: true, Alignment: 31}} {
		r, source := newRig(t, target.Options{}), rand.NewChaCha8([32]byte{byte(seed)})
		r.host.Framing = framing
		if seed%2 == 1 {
			r.chunks.hold(func(*backend.Op) bool { return false }) // all commands complete asynchronously
		}
		_, q := r.attach(r.host)
		const depth = 16
		rnd, model := rand.New(source), make([]byte, depth*mib)
		for range 20 {
			var reads [depth][2][]byte
			for id := range uint16(depth) { // each has a part of the volume to itself
				blocks := 1 + rnd.IntN([]int{8, 64, 256, 2048}[rnd.IntN(4)])
				first := int(id)*2048 + rnd.IntN(2049-blocks)
				part := model[first*512:][:blocks*512]
				c := nvmetest.Write(1, int64(first)*512, part)
				switch rnd.IntN(6) {
				case 0, 1:
					source.Read(part)
				case 2:
					clear(part)
					c.Opcode, c.Data, c.Dwords[2] = wire.OpWriteZeroes, nil, c.Dwords[2]|rnd.Uint32()&wire.Deallocate
				case 3:
					clear(part)
					c = deallocate([2]uint64{uint64(first + 1), uint64(blocks - 1)}, [2]uint64{uint64(first), 1})
				default:
					c.Opcode, c.Data = wire.OpRead, filled(1, len(part))
					reads[id] = [2][]byte{c.Data, part}
				}
				q.Add(id, c)
			}
			for range depth {
				if id, _, err := q.Await(); err != nil || !bytes.Equal(reads[id][0], reads[id][1]) {
					t.Fatalf("seed %d: command %d reads other data, or fails: %v", seed, id, err)
				}
			}
		}
	}
}

func TestFlushFUAAndShutdownReachTheStore(t *testing.T) {
	r := newRig(t, target.Options{})
	admin, io := r.attach(r.host)
	write := nvmetest.Write(1, 0, filled(1, 4*kib))
	fua := write
	fua.Dwords[2] |= wire.FUA
	shutdown := nvmetest.Command{Opcode: wire.OpFabrics, Dwords: [6]uint32{0, wire.PropertyConfig, 1 | 1<<14}}
	for i, c := range []nvmetest.Command{fua, {Opcode: wire.OpFlush, Namespace: 1}, shutdown} {
		r.do(io, write)
		r.chunks.hold(func(op *backend.Op) bool { return op.Kind == backend.OpFlush || op.Flags&backend.FlagFUA != 0 })
		q := []*nvmetest.Queue{io, io, admin}[i]
		q.Add(1, c)
		must(t, q.Flush())
		r.until("the store is asked to sync", r.chunks.isHolding)
		r.chunks.release()
		_, _, err := q.Await()
		must(t, err)
	}
}

// The large writes take all buffers, and their data is behind that of the small ones.
func TestFullQueueNeedsBoundedMemoryAndCompletes(t *testing.T) {
	r := newRig(t, target.Options{})
	_, q := r.attach(r.host)
	r.chunks.hold(func(*backend.Op) bool { return true })
	data := func(id int) []byte { return filled(byte(id+1), []int{mib, 16 * kib, 16 * kib, 16 * kib}[id/32]) }
	for id := range 128 {
		q.Add(uint16(id), nvmetest.Write(1, int64(id)*mib, data(id)))
	}
	must(t, q.Flush())
	r.until("the small writes are in the reserve", func() bool { return r.gauge("curve_nvme_reserve_bytes") == 96*16*kib })
	if used := r.gauge("curve_gateway_inflight_bytes"); used > gateway.ClientMaxBytes {
		t.Errorf("the host has %d bytes of buffers", used)
	}
	r.chunks.release()
	for range 128 {
		_, _, err := q.Await()
		must(t, err)
	}
	for id := range 128 {
		r.wantData(q, int64(id)*mib, data(id))
	}
}

func TestHostThatHoldsMemoryIsCutOff(t *testing.T) {
	for _, command := range []func(uint32, int64, []byte) nvmetest.Command{nvmetest.Write, nvmetest.Read} {
		r, data := newRig(t, target.Options{StallTimeout: time.Second}), make([]byte, mib)
		_, q := r.attach(r.host)
		for id := range uint16(100) {
			q.Add(id, command(1, 0, data))
		}
		must(t, q.Flush())
		r.until("the connection is closed", func() bool { return isClosed(q) })
		r.until("the memory is free", func() bool { return r.gauge("curve_gateway_inflight_bytes") == 0 })
	}
}

// isClosed tells without reading, by a command that a closed socket answers with a reset.
func isClosed(q *nvmetest.Queue) bool {
	time.Sleep(100 * time.Millisecond)
	q.Add(200, nvmetest.Command{Opcode: 0x7e})
	return q.Flush() != nil
}

func TestWriteDoesNotOvertakeThatOfAnEarlierController(t *testing.T) {
	for _, samePortal := range []bool{true, false} {
		r := newRig(t, target.Options{})
		_, old := r.attach(r.host)
		r.chunks.hold(func(op *backend.Op) bool { return op.Kind == backend.OpWrite && op.Data[0] == 'o' })
		old.Add(1, nvmetest.Write(1, 0, filled('o', 8*kib)))
		must(t, old.Flush())
		r.until("the old write stalls", r.chunks.isHolding)
		if !samePortal {
			r.host = r.listen()
		}
		_, q := r.attach(r.host)
		r.do(q, nvmetest.Write(1, mib, filled('n', 4*kib))) // it overlaps nothing
		q.Add(1, nvmetest.Write(1, 4*kib, filled('n', 4*kib)))
		for range 20 {
			q.Add(2, nvmetest.Read(1, 0, make([]byte, 512)))
			if id, _, err := q.Await(); id != 2 || err != nil {
				t.Fatalf("command %d has ended with %v", id, err)
			}
		}
		r.chunks.release()
		_, _, err := q.Await()
		must(t, err)
		r.wantData(q, 4*kib, filled('n', 4*kib))
	}
}

func TestWriteThatTheNetworkHasDelayedPastAReconnectIsDropped(t *testing.T) {
	r := newRig(t, target.Options{})
	_, old := r.attach(r.host)
	r.do(old, nvmetest.Write(1, 0, filled('o', 4*kib)))
	_, q := r.attach(r.host)
	r.do(q, nvmetest.Write(1, 0, filled('n', 4*kib)))
	if _, err := old.Do(nvmetest.Write(1, 0, filled('o', 4*kib))); err == nil {
		t.Error("the old controller still writes")
	}
	r.wantData(q, 0, filled('n', 4*kib))
}

// Behind NAT, two paths of a host have the same addresses.
func TestTwoControllersOfAHostTakeTurnsAtTheSameBlock(t *testing.T) {
	r := newRig(t, target.Options{})
	var queues [2]*nvmetest.Queue
	for i := range queues {
		admin, q := r.attach(r.host)
		admin.Add(1, nvmetest.Command{Opcode: wire.OpEvent})
		r.do(admin, nvmetest.KeepAlive)
		go func() { // as hosts do, it answers each event by asking for the next
			for _, _, err := admin.Await(); err == nil; _, _, err = admin.Await() {
				admin.Add(1, nvmetest.Command{Opcode: wire.OpEvent})
			}
		}()
		queues[i] = q
	}
	for n := range byte(10) {
		r.do(queues[n%2], nvmetest.Write(1, 0, filled(n, 4*kib)))
		r.wantData(queues[1-n%2], 0, filled(n, 4*kib))
	}
}
