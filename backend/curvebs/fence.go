package curvebs

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/brpc"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// tellAgain is the pause between attempts to tell a chunkserver.
var tellAgain = timing.Backoff{First: 20 * time.Millisecond, Last: 2 * time.Second}

// fence keeps two kinds of writes out of a volume: writes of earlier opens, and late copies of this open's
// writes. A chunkserver accepts only the epoch that it was last told, and any epoch if it was told none.
//
//   - Every chunkserver of the cluster is told the epoch, because any of them may become a leader. One that does not
//     answer is retried until it does.
//   - A write goes to a chunkserver only on a connection on which it has confirmed the present epoch.
//   - A write without an answer may still arrive, and would overwrite newer data. Its chunkserver gets no more writes
//     until it has answered, has refused a connection, or has confirmed a higher epoch. Until then, later writes of the
//     same blocks wait too, unless that chunkserver is silent (doubt.go).
//
// So the epoch in CurveBS may rise while the volume is open. Package volume keeps the epoch of the open. Until the
// close, the MDS has a higher epoch than the chunkservers (lockout.go).
type fence struct {
	id   backend.VolumeID
	name string
	// off is set if writes carry no epochs; see Options.Unfenced and Options.Shared. Like id and name, it is constant.
	off bool
	// increase gets a new epoch for the writes, above from, and calls setEpoch.
	increase func(ctx context.Context, from uint64) error
	// atMDS is the highest epoch to which this open has raised the MDS.
	atMDS atomic.Uint64
	// exposed is set if a chunkserver was found to accept atMDS, which Curve's client may use too. The next raise
	// clears it.
	exposed atomic.Bool
	life    *lifetime
	// ctx ends when the volume is lost or opened again. Its cause is the error for all writes.
	ctx    context.Context
	cancel context.CancelCauseFunc
	// raising is held while the epoch is raised.
	raising waits.Mutex

	mu sync.Mutex // guards all below, and the gates
	// epoch is the present epoch: the one that chunkservers are told, and that writes carry.
	epoch            uint64
	gates            map[*server]*gate
	unansweredWrites []*unansweredWrite
	retired          bool            // the volume is closed
	unlocked         bool            // the volume is closed, and Curve's client may write to it again
	changed          waits.Broadcast // wakes when a gate has changed
}

// gate is what the fence knows of one chunkserver. Writes to the server pass only while its gate is open (see isOpen).
// fence.mu guards all fields.
type gate struct {
	// told is the epoch that the chunkserver has confirmed on conn.
	told uint64
	conn *brpc.Conn
	// unsettled counts the unanswered writes for which doubt still awaits a late answer.
	unsettled int
	// unansweredEpoch is the highest epoch of a write that never got an answer, or that a restarted server has refused. The
	// gate stays closed until told is higher.
	unansweredEpoch uint64
	// err is the error of the last attempt to tell the server the epoch, or nil.
	err error
	// failingSince is when the attempts began to fail. It is valid only if err is set.
	failingSince time.Time
	// wake is not nil while keepTelling runs.
	wake chan struct{}
}

// down reports whether the chunkserver refuses connections, which is taken to mean that its process has ended. Such a
// server is safe, because it fetches the epochs from the MDS when it starts.
func (g *gate) down() bool { return errors.Is(g.err, syscall.ECONNREFUSED) }

func (f *fence) isOpen(g *gate) bool {
	return g.told == f.epoch && g.told > g.unansweredEpoch && !g.conn.Broken()
}

func (f *fence) present() uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.epoch
}

// wire returns the epoch field for a request, which is nil if the fence is off.
func (f *fence) wire(epoch uint64) *uint64 {
	if f.off {
		return nil
	}
	return &epoch
}

// lose marks the volume as lost, so that all writes fail, and returns their error.
func (f *fence) lose(why string) error {
	f.cancel(fmt.Errorf("%w: volume %q: %s", backend.ErrStaleEpoch, f.name, why))
	return context.Cause(f.ctx)
}

// refused is called when the MDS has a higher epoch than sent. It returns nil if this open has raised the epoch, and
// otherwise marks the volume as lost.
func (f *fence) refused(ctx context.Context, sent uint64) error {
	if !f.raising.Acquire(ctx) {
		return fmt.Errorf("%w: %w", backend.ErrUnreachable, context.Cause(ctx))
	}
	defer f.raising.Unlock()
	if f.atMDS.Load() > sent {
		return nil
	}
	return f.lose("another client has raised its epoch")
}

// retire stops writes and further raises when the volume is closed, because Curve's client may open it at any moment
// and a raise would fence that client. With unlock, the chunkservers are told the epoch of the MDS, which ends the
// lockout. Those that do not answer are still retried.
func (f *fence) retire(unlock bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.retired, f.unlocked = true, unlock && !f.off
	for _, g := range f.gates {
		g.unansweredEpoch = 0
	}
	f.setEpochLocked(f.epoch, slices.Collect(maps.Keys(f.gates)))
	f.changed.Wake()
}

// servers returns the chunkservers that are told the epoch.
func (f *fence) servers() []*server {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Collect(maps.Keys(f.gates))
}

// tellReconnected tells the chunkservers whose connections have broken, as they may have restarted.
func (f *fence) tellReconnected() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for s, g := range f.gates {
		if !f.off && g.wake == nil && g.conn != nil && g.conn.Broken() {
			f.tellLocked(s)
		}
	}
}

// setEpoch makes an epoch the present one, and starts telling it to the given chunkservers.
func (f *fence) setEpoch(epoch uint64, servers []*server) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.setEpochLocked(epoch, servers)
}

func (f *fence) setEpochLocked(epoch uint64, servers []*server) {
	if f.unlocked {
		epoch = f.atMDS.Load()
	}
	if epoch == f.epoch {
		return
	}
	f.epoch = epoch
	for _, s := range servers {
		f.tellLocked(s)
	}
}

// gateLocked returns the gate of a chunkserver.
func (f *fence) gateLocked(s *server) *gate {
	g := f.gates[s]
	if g == nil {
		g = new(gate)
		f.gates[s] = g
	}
	return g
}

// tellLocked makes sure that a chunkserver is being told the present epoch.
func (f *fence) tellLocked(s *server) {
	g := f.gateLocked(s)
	if g.wake == nil {
		wake := make(chan struct{}, 1)
		g.wake = wake
		f.life.start(func() { f.keepTelling(s, g, wake) })
		return
	}
	waits.Wake(g.wake)
}

// admit waits until a write may go to a chunkserver, and returns the connection and epoch for it.
func (f *fence) admit(ctx context.Context, s *server, w writeRange) (*brpc.Conn, uint64, error) {
	for {
		if err := context.Cause(f.ctx); err != nil {
			return nil, 0, err
		}
		f.mu.Lock()
		if f.retired {
			f.mu.Unlock()
			return nil, 0, fmt.Errorf("%w: volume %q is closed", backend.ErrStaleEpoch, f.name)
		}
		g := f.gateLocked(s)
		open, settled := f.isOpen(g), g.unsettled == 0 && !slices.ContainsFunc(f.unansweredWrites, w.follows)
		conn, epoch, failed, changed := g.conn, f.epoch, g.err, f.changed.Wait()
		if !open {
			f.tellLocked(s)
		}
		f.mu.Unlock()
		switch {
		case open && settled:
			return conn, epoch, nil
		case !open && failed != nil:
			return nil, 0, fmt.Errorf("%w: %w", brpc.ErrNotSent, failed)
		}
		select {
		case <-changed:
		case <-f.ctx.Done():
		case <-ctx.Done():
			return nil, 0, ctx.Err()
		}
	}
}

// tellAgain is called when a chunkserver has refused a write because of its epoch. It closes the server's gate, so that
// the next write has the epoch confirmed again.
func (f *fence) tellAgain(s *server, sent uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if g := f.gateLocked(s); g.told == sent {
		g.told = 0
	}
}

// keepTelling retries tellOnce until the gate of a chunkserver is open.
func (f *fence) keepTelling(s *server, g *gate, wake <-chan struct{}) {
	for pause := tellAgain.First; f.ctx.Err() == nil; {
		conn, told, err := f.tellOnce(s, g)
		f.mu.Lock()
		if g.err == nil {
			g.failingSince = time.Now()
		}
		g.err = err
		if err == nil {
			g.conn, g.told = conn, told
		} else if g.down() {
			g.unansweredEpoch = 0
		}
		f.dropUnansweredLocked(g)
		done := err == nil && f.isOpen(g)
		if done {
			g.wake = nil
		}
		f.changed.Wake()
		f.mu.Unlock()
		if done {
			return
		}
		if err != nil {
			_ = sleep(f.ctx, tellAgain.First)
			waits.Nap(f.ctx, pause-tellAgain.First, wake)
			pause = tellAgain.After(pause)
		}
	}
}

// tellOnce tells a chunkserver the epoch, and raises it first if a write is in doubt. It connects before that:
// after a crash of the chunkserver no new epoch is needed.
func (f *fence) tellOnce(s *server, g *gate) (*brpc.Conn, uint64, error) {
	if _, err := s.get(f.ctx); err != nil {
		return nil, 0, err
	}
	f.mu.Lock()
	doubted := g.unansweredEpoch
	f.mu.Unlock()
	if err := f.raiseAbove(doubted); err != nil {
		return nil, 0, err
	}
	ctx, cancel := context.WithTimeout(f.ctx, askTimeout)
	defer cancel()
	return f.tell(ctx, s)
}

// raiseAbove raises the epoch unless it is already above doubted.
func (f *fence) raiseAbove(doubted uint64) error {
	if f.present() > doubted {
		return nil
	}
	if !f.raising.Acquire(f.ctx) {
		return context.Cause(f.ctx)
	}
	defer f.raising.Unlock()
	from := f.present()
	if from > doubted {
		return nil
	}
	return f.increase(f.ctx, from)
}

// tell sends the present epoch to a chunkserver, and returns the connection and the epoch that was sent. It returns
// ErrStaleEpoch if another open has the volume.
func (f *fence) tell(ctx context.Context, s *server) (*brpc.Conn, uint64, error) {
	for {
		epoch := f.present()
		if f.off {
			conn, err := s.get(ctx)
			return conn, epoch, err
		}
		var answer curvepb.StatusResponse
		request := &curvepb.EpochRequest{FileId: new(uint64(f.id)), Epoch: &epoch}
		conn, err := s.do(ctx, &brpc.Call{Method: curvepb.UpdateEpoch, Request: request, Response: &answer})
		switch {
		case err != nil:
		case answer.GetStatus() == curvepb.WrongEpoch:
			if err = f.onHigherEpoch(ctx, s, epoch); err == nil && f.present() > epoch {
				continue
			}
		case answer.GetStatus() != curvepb.OK:
			err = chunkError(s, answer.GetStatus())
		}
		return conn, epoch, err
	}
}

// onHigherEpoch is called when a chunkserver has a higher epoch than sent. It returns ErrStaleEpoch if that epoch
// belongs to another open. It may also be this open's epoch at the MDS, which a chunkserver fetches when it restarts.
// That server then gets no write until the epoch has been raised again.
func (f *fence) onHigherEpoch(ctx context.Context, s *server, sent uint64) error {
	ours := f.atMDS.Load()
	restarted, err := s.accepts(ctx, f.id, ours)
	if err != nil {
		return err
	}
	if !restarted {
		if f.present() > sent {
			return nil
		}
		return f.refused(ctx, ours)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if g := f.gateLocked(s); f.epoch == sent && !f.retired {
		g.unansweredEpoch = sent
		f.exposed.Store(true)
		f.tellLocked(s)
	}
	return nil
}

// prove returns nil if a quorum of a copyset's peers knows no newer epoch. That proves that no new owner serves yet,
// because a new owner must tell a quorum first.
func (f *fence) prove(ctx context.Context, peers []*server) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answers := make(chan error, len(peers))
	for _, s := range peers {
		if !f.life.start(func() { _, _, err := f.tell(ctx, s); answers <- err }) {
			return backend.ErrClosed
		}
	}
	var failures []error
	for confirmed := 0; confirmed <= len(peers)/2; {
		if len(failures) >= (len(peers)+1)/2 {
			return fmt.Errorf("%w: no quorum confirms the epoch: %v", backend.ErrUnreachable, failures)
		}
		if err := <-answers; err != nil {
			failures = append(failures, err)
		} else {
			confirmed++
		}
		if err := context.Cause(f.ctx); err != nil {
			return err
		}
	}
	return nil
}

// gaps returns the chunkservers that may be running and have not confirmed the epoch, and the earliest time since which
// one of them fails to answer.
func (f *fence) gaps() (servers string, since time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var names []string
	for s, g := range f.gates {
		if g.wake == nil || g.down() || g.told == f.epoch && g.told > g.unansweredEpoch {
			continue
		}
		names = append(names, s.String())
		if g.err != nil && (since.IsZero() || g.failingSince.Before(since)) {
			since = g.failingSince
		}
	}
	slices.Sort(names)
	return strings.Join(names, ", "), since
}

// await waits up to timeout until every chunkserver has confirmed the epoch or is down. It returns the names of the
// remaining ones, or "".
func (f *fence) await(ctx context.Context, timeout time.Duration) (gaps string) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	defer context.AfterFunc(f.ctx, cancel)()
	_ = f.changed.Until(ctx, func() bool { gaps, _ = f.gaps(); return gaps == "" }) // a timeout shows in gaps
	return gaps
}
