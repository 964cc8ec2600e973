//go:build planted && !race

package simcluster

import (
	"bytes"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/audit"
)

// The volume of a load has a few registers, each the first block of a stretch. A large write fills the whole stretch.
// A read gets the whole stretch, whose other blocks must all be from one large write.
const (
	registers = chunkBytes / stretchBytes
	callers   = 4
)

// load is a volume whose clients race for the same blocks, also through two gateways. Its history must be
// linearizable.
type load struct {
	// client keeps the volume open.
	client
	info    backend.VolumeInfo
	history *audit.History
	// stride is the distance of the registers. Where volumes move, each has a segment of its own.
	stride int64
	// callers numbers the clients in the history.
	callers atomic.Int64
	// think is the longest time between two requests of a client. Some volumes are nearly idle.
	think time.Duration
	// paused: the clients begin no requests. moving: the other gateway shall take the volume over.
	paused, moving atomic.Bool
	owner          atomic.Pointer[open]
}

func newLoad(c *cluster) (*load, error) {
	l := &load{client: client{c: c, name: "registers"}, history: audit.NewHistory(), think: pick(c, 300*time.Millisecond, 600*time.Millisecond, 8*time.Second)}
	l.stride = stretchBytes
	spec := volumeSpec(l.name, chunkBytes, chunkBytes)
	if c.pooled {
		l.stride = segmentBytes + chunkBytes/2
		spec = volumeSpec(l.name, registers*l.stride, segmentBytes)
	}
	var err error
	l.info, err = c.meta.CreateVolume(c.life, spec)
	return l, err
}

// run opens the volume whenever it has no owner, and uses it once a second. The clients of an earlier owner go on
// until their requests fail.
func (l *load) run() {
	for next := time.Now(); l.c.sleep(50 * time.Millisecond); {
		o := l.owner.Load()
		switch {
		case o == nil || o.g.life.Err() != nil || o.Lost() != nil:
			l.takeOver(l.c.anyGateway)
		case l.moving.Swap(false):
			l.takeOver(o.g.otherGateway)
		case time.Now().After(next) && !l.paused.Load():
			next = time.Now().Add(time.Second)
			l.step("a request", func() { l.request(o, int(l.callers.Add(1)), 1) })
		}
	}
}

func (l *load) takeOver(gateway func() *gateway) {
	l.step("an open", func() {
		l.insist("open", func() error {
			o, err := gateway().open(l.name, backend.OpenTakeOver, nil)
			if err == nil {
				l.owner.Store(o)
				for range callers {
					l.c.tasks.Go(func() { l.call(o) })
				}
			}
			return err
		})
	})
}

// call reads and writes until the open ends.
func (l *load) call(o *open) {
	id := int(l.callers.Add(1))
	for version := uint64(1); l.c.sleep(below(l.c, l.think)) && o.g.life.Err() == nil && o.Lost() == nil; version++ {
		if !l.paused.Load() {
			l.request(o, id, version)
		}
	}
}

func (l *load) request(o *open, caller int, version uint64) {
	if l.c.oneIn(2) {
		l.read(o, caller, below(l.c, int64(registers)))
	} else {
		l.write(o, caller, version, pick(l.c, blockBytes, blockBytes, blockBytes, stretchBytes))
	}
}

// burst begins several large writes at once, which fill a leader's pipeline.
func (l *load) burst() {
	if o := l.owner.Load(); o != nil {
		for range registers {
			l.c.tasks.Go(func() { l.write(o, int(l.callers.Add(1)), 1, stretchBytes) })
		}
	}
}

func (l *load) stamp(register int64) audit.Stamp {
	return audit.Stamp{Volume: l.info.ID, Block: register, Seed: l.c.seed}
}

func (l *load) write(o *open, caller int, version uint64, length int) {
	register := below(l.c, int64(registers))
	stamp := l.stamp(register)
	stamp.Version, stamp.Writer = version, uint32(caller)
	block := make([]byte, blockBytes)
	stamp.Fill(block)
	call := l.history.Write(caller, register, audit.ValueOf(block, stamp))
	if l.answered(o.write(register*l.stride, bytes.Repeat(block, length/blockBytes))) {
		call.Returned()
	}
}

func (l *load) read(o *open, caller int, register int64) bool {
	call := l.history.Read(caller, register)
	data, err := o.read(register*l.stride, stretchBytes)
	if !l.answered(err) {
		return false
	}
	call.Saw(audit.ValueOf(data[:blockBytes], l.stamp(register)))
	if rest := data[blockBytes:]; !bytes.Equal(rest[blockBytes:], rest[:len(rest)-blockBytes]) {
		l.c.violate("stretch %d of %s has blocks of different writes", register, l.name)
	}
	return true
}

func (l *load) answered(err error) bool {
	if err != nil && !l.c.interrupts(err) {
		l.c.violate("a request of %s fails: %v", l.name, err)
	}
	return err == nil
}

// readAll reads every register, and says whether all were answered.
func (l *load) readAll() bool {
	o, caller := l.owner.Load(), int(l.callers.Add(1))
	for register := range int64(registers) {
		if o == nil || !l.read(o, caller, register) {
			return false
		}
	}
	return true
}

// judge checks the history. It needs real time.
func (l *load) judge() error {
	if judgement := l.history.Check(time.Minute, ""); judgement.Answer != audit.Linearizable {
		return fmt.Errorf("%s: %v", l.name, judgement)
	}
	return nil
}
