//go:build !quick

package e2e

import (
	"context"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/audit"
)

// failWithin is how soon requests must fail at a gateway whose volume another one has
// taken. A machine that is busy with other tests gets longer.
var failWithin = inForm(time.Minute, 3*time.Second)

// taking is what a client does at one gateway that takes a volume from another.
type taking string

const (
	byConnecting taking = "connecting" // with serve --take-over
	byWriting    taking = "writing"
)

// contest is a volume that two gateways take from each other.
type contest struct {
	f       *fleet
	by      taking
	rivals  [2]*rival
	volume  wideVolume
	history *audit.History // what all clients of both saw
	// owner has the volume now, former had it before: nil at first.
	owner, former *tenure
	tenures       int
}

// newContest makes a volume that has all its segments, and two gateways, of which one has
// it.
func (f *fleet) newContest(by taking) *contest {
	f.t.Helper()
	var flags []string
	if by == byConnecting {
		flags = append(flags, "--take-over")
	}
	c := &contest{f: f, by: by, history: audit.NewHistory()}
	for i := range c.rivals {
		c.rivals[i] = f.rival(fmt.Sprintf("gateway %d by %s", i+1, by), flags...)
	}
	c.volume = c.rivals[0].newManySegments("taken-by-" + string(by))
	c.owner = c.newTenure(c.rivals[0])
	f.t.Cleanup(func() {
		f.net.Heal()
		for _, r := range c.rivals {
			r.signal(syscall.SIGCONT)
		}
		c.owner.end()
		c.former.end()
	})
	d := connect(f.t, c.volume.opener(c.rivals[0].gateway))
	defer d.Close()
	must(f.t, d.Write(f.t.Context(), make([]byte, c.volume.blocks*audit.BlockBytes), 0))
	return c
}

// play has the volume change hands in some way, and judges what all clients saw.
func (c *contest) play(t *testing.T, way func(c *contest)) {
	whole := c.f
	c.f = whole.at(t)
	defer func() { c.f = whole }()
	c.owner.work()
	way(c)
	c.owner.work()
	c.former.end()
	if j := c.history.Check(testTimeout, violationDir(t)); j.Answer != audit.Linearizable {
		t.Error(j)
	}
}

// takeOver has the other gateway take the volume, and returns once that has answered.
func (c *contest) takeOver() {
	c.f.t.Helper()
	next := c.rivals[0]
	if next == c.owner.rival {
		next = c.rivals[1]
	}
	c.owner, c.former = c.newTenure(next), c.owner
	if c.by == byWriting {
		must(c.f.t, beginWrite(c.owner.idle, spareBlock).wait(c.f.t))
	}
	c.history.Fence(c.owner.first)
}

// lateWrites is a take-over while what the former owner sends is on its way.
func (c *contest) lateWrites() {
	c.f.t.Helper()
	c.owner.delayWrites()
	c.owner.stall()
	c.takeOver()
	c.owner.work()
	c.f.net.Heal()
	c.owner.work()
}

// formerFails wants every client of the former owner to be refused, idle ones too.
func (c *contest) formerFails() {
	t, l := c.f.t, c.former
	t.Helper()
	begun := time.Now()
	idle := beginWrite(l.idle, spareBlock)
	for len(l.failed) < tenureClients || !idle.over() {
		if time.Since(begun) > failWithin {
			n, stalled := l.meter.InFlight()
			t.Fatalf("%v after another gateway has taken the volume, %d of %d busy clients have had no error (%d requests in flight, none completed for %v); the idle one has an answer: %v",
				failWithin, tenureClients-len(l.failed), tenureClients, n, stalled, idle.over())
		}
		time.Sleep(time.Millisecond)
	}
	if idle.err == nil {
		t.Error("an idle client of the former owner has written")
	}
	t.Logf("the former owner failed all requests after %v", time.Since(begun))
}

// tenure is a gateway's time with the volume: a load of clients, none of whom comes back
// after an error, and one client that is idle.
type tenure struct {
	*rival
	c      *contest
	first  int // number of its first client in the history
	idle   audit.Device
	meter  *audit.Meter
	stop   context.CancelFunc // nil while there is no load
	done   chan error
	failed chan struct{} // one for each client that had an error
}

const (
	tenureClients = 16
	// tenureNumbers is more than the clients of one tenure have numbers.
	tenureNumbers = 100
	// spareBlock is the offset of a block that no load uses.
	spareBlock = audit.BlockBytes
)

func (c *contest) newTenure(r *rival) *tenure {
	c.f.t.Helper()
	c.tenures++
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	idle, err := r.opener(c.volume.name)(ctx)
	must(c.f.t, err)
	return &tenure{
		rival: r, c: c, first: c.tenures * tenureNumbers, idle: idle,
		meter: audit.NewMeter(), done: make(chan error, 1), failed: make(chan struct{}, tenureClients),
	}
}

// work begins the load, unless it has begun, and waits until it got on with all of the
// volume.
func (l *tenure) work() {
	t := l.c.f.t
	t.Helper()
	if l.stop == nil {
		var ctx context.Context
		ctx, l.stop = context.WithCancel(context.Background())
		go func() {
			_, err := l.load().Run(ctx)
			l.done <- err
		}()
	}
	target := completed(l.meter) + 2*l.c.volume.blocks
	for deadline := time.Now().Add(testTimeout); completed(l.meter) < target; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) || len(l.failed) > 0 {
			t.Fatalf("%s has the volume, but %d of its clients had an error, and %d requests are missing", l.name, len(l.failed), target-completed(l.meter))
		}
	}
}

func (l *tenure) load() audit.Registers {
	load := audit.Registers{
		Clients: tenureClients, First: l.first, Volume: 1, Reads: 0.6, Meter: l.meter, History: l.c.history,
	}
	for block := range l.c.volume.blocks {
		load.Blocks = append(load.Blocks, block)
	}
	open, opened := l.c.volume.opener(l.gateway), make([]bool, tenureClients)
	load.Open = func(ctx context.Context, client int) (audit.Device, error) {
		if opened[client] {
			l.failed <- struct{}{}
			<-ctx.Done()
			return nil, ctx.Err()
		}
		opened[client] = true
		return open(ctx)
	}
	return load
}

// stall waits until every client of the load waits for its gateway.
func (l *tenure) stall() {
	t := l.c.f.t
	t.Helper()
	for deadline := time.Now().Add(testTimeout); ; time.Sleep(time.Millisecond) {
		n, stalled := l.meter.InFlight()
		if n == tenureClients && stalled > 100*time.Millisecond {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%d requests wait at %s, want %d", n, l.name, tenureClients)
		}
	}
}

// end stops the load, and has all clients leave.
func (l *tenure) end() {
	if l == nil {
		return // nobody had the volume before
	}
	t := l.c.f.t
	t.Helper()
	l.idle.Close()
	if l.stop == nil {
		return
	}
	l.stop()
	l.stop = nil
	select {
	case err := <-l.done:
		t.Logf("%s: %v; %.300v", l.name, l.meter.Stalls(), err)
	case <-time.After(testTimeout):
		t.Errorf("the load at %s does not end", l.name)
	}
}
