//go:build planted && !race

package simcluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	exports "github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/volume"
)

// This file has the clients of a story, and the model that says what each of them is owed.

var (
	errOutdatedWrite = errors.New("an outdated client writes")
	errNeedlessFence = errors.New("a client is fenced without need")
	errWrongByte     = errors.New("a read gives a wrong byte")
	errUnguarded     = errors.New("a volume is removed or rolled back under a client")
	errStuck         = errors.New("a request gets no answer")
)

// role is a kind of client. One that remembers keeps its stamp through a crash of its gateway.
type role struct {
	name      string
	policy    attach.Policy
	remembers bool
}

var roles = []role{
	{"device", attach.Disk, true},
	{"guest", attach.Policy{Claim: attach.ByWriting, Sole: true}, true},
	{"guest", attach.Policy{Claim: attach.ByWriting, Sole: true}, true},
	{"NBD client", attach.Roaming, false},
	{"reader", attach.Reader, false},
}

type actor struct {
	role
	number int
	at     *outpost
	// handle is nil while the client is away.
	handle *exports.Handle
	stamp  atomic.Uint64

	// The model's view: an outdated client must not write. One that has shared the volume at its gateway, and has lost
	// its open since, may count as outdated.
	wrote, outdated, shared, mayFail bool
}

func (a *actor) String() string {
	return fmt.Sprintf("%s %d at gateway %d", a.name, a.number, a.at.number)
}

func (a *actor) works() bool { return a.handle != nil && a.at.heal == nil }

func (s *story) request(a *actor) attach.Request {
	r := attach.Request{Volume: "v", Identity: attach.Identity{Volume: s.id}, Policy: a.policy, Client: a.String(), Stamp: attach.Stamp(a.stamp.Load()), KeepIfOutdated: true}
	if life := a.at.life; a.remembers {
		r.Remember = func(_ context.Context, stamp attach.Stamp) error {
			if life.Err() == nil {
				a.stamp.Store(max(a.stamp.Load(), uint64(stamp)))
			}
			return life.Err()
		}
	}
	return r
}

// connect attaches a client that is new or away. A guest shows its stamp only after that, as over vhost-user.
func (s *story) connect(a *actor) (err error) {
	r := s.request(a)
	r.Again = attach.Unanswered
	if a.policy.Sole {
		r.Stamp = 0
	}
	ctx, cancel := context.WithTimeout(a.at.life, settleTime)
	defer cancel()
	a.handle, err = a.at.Attach(ctx, r)
	s.note("%v attaches: %v", a, err)
	switch {
	case errors.Is(err, backend.ErrBusy) && a.policy.Pins && !a.wrote && s.ownedElsewhere(a.at):
		s.forget(a)
		return nil
	case err != nil:
		return fmt.Errorf("%v cannot attach: %w", a, err)
	case a.policy.Pins && !a.wrote:
		a.at.pinned = true
		s.noteWriter(a)
	}
	a.handle.Attachment().Return(attach.Stamp(a.stamp.Load()))
	time.Sleep(50 * time.Millisecond)
	return nil
}

// noteWriter tells the model that a client has changed the volume, or for nil that a rollback has.
func (s *story) noteWriter(a *actor) {
	for _, other := range s.actors {
		switch {
		case other == a, !other.wrote, other.outdated:
		case a == nil, other.at != a.at:
			other.outdated = true
		case a.policy.Sole && other.policy.Sole && (other.handle != nil || !a.shared && !other.shared && !s.hasSharer()):
			other.outdated = true
		default:
			a.shared, other.shared, other.mayFail = true, true, other.mayFail || other.handle == nil
		}
	}
	if a != nil {
		a.wrote = true
	}
}

func (s *story) hasSharer() bool {
	return slices.ContainsFunc(s.actors, func(a *actor) bool { return a.wrote && !a.outdated && !a.policy.Sole })
}

func (s *story) forget(a *actor) {
	s.actors = slices.DeleteFunc(s.actors, func(other *actor) bool { return other == a })
}

// send starts a request for a block, and returns a function that waits for its outcome.
func (s *story) send(h *exports.Handle, op backend.OpKind, block int, data []byte) (outcome func() error) {
	done := make(waiter)
	r := &volume.Request{Op: op, Off: int64(block) * s.stride, Len: blockBytes, Data: data, Done: done}
	if h.Try(r) {
		close(done)
	} else {
		h.Submit(r)
	}
	return func() error {
		select {
		case <-done:
			return r.Err
		case <-time.After(settleTime):
			return errStuck
		}
	}
}

// excuse returns nil if the model allows a client's request to fail so.
func (s *story) excuse(a *actor, err error) error {
	switch {
	case !errors.Is(err, backend.ErrStaleEpoch):
		return fmt.Errorf("%v: %w", a, err)
	case !a.outdated && !a.mayFail:
		return fmt.Errorf("%w: %v: %v", errNeedlessFence, a, err)
	}
	a.outdated = true
	return nil
}

func (s *story) read(a *actor, block int) error {
	data := bytes.Repeat([]byte{0xff}, blockBytes)
	err := s.send(a.handle, backend.OpRead, block, data)()
	s.note("%v reads block %d: %v", a, block, err)
	if err != nil {
		return s.excuse(a, err)
	} else if bytes.Count(data, s.blocks[block:block+1]) != blockBytes {
		return fmt.Errorf("%w: %v gets %d instead of %d in block %d", errWrongByte, a, data[0], s.blocks[block], block)
	}
	return nil
}

// beginWrite starts to fill a block or to zero it, and returns a function that judges the outcome.
func (s *story) beginWrite(a *actor) (finish func() error) {
	block, fill := s.rnd.IntN(len(s.blocks)), byte(1+s.rnd.IntN(250))
	op, data := backend.OpWrite, bytes.Repeat([]byte{fill}, blockBytes)
	if s.rnd.IntN(2) == 0 {
		op, data, fill = backend.OpZero, nil, 0
	}
	outcome := s.send(a.handle, op, block, data)
	return func() error {
		err := outcome()
		s.note("%v writes %d to block %d: %v", a, fill, block, err)
		switch {
		case errors.Is(err, exports.ErrReadOnly) && !a.wrote && (s.onCurveBS || s.wasPinnedElsewhere(a.at)):
		case err != nil:
			return s.excuse(a, err)
		case a.outdated:
			return fmt.Errorf("%w: %v", errOutdatedWrite, a)
		default:
			s.blocks[block], a.mayFail = fill, false
			s.noteWriter(a)
		}
		return nil
	}
}

func (s *story) wasPinnedElsewhere(here *outpost) bool {
	return slices.ContainsFunc(s.outposts[:], func(o *outpost) bool { return o != here && o.pinned })
}

func (s *story) ownedElsewhere(o *outpost) bool {
	v, err := o.meta.Volume(o.life, "v")
	return err == nil && v.Owner != "" && v.Owner != attachHost(o.number)
}

// checkUnguarded is called after a gateway has removed or rolled back the volume. On CurveBS, it sees only writers elsewhere.
func (s *story) checkUnguarded(by *outpost) error {
	for _, a := range s.actors {
		if a.works() && !a.outdated && !a.mayFail && (!s.onCurveBS || a.wrote || a.at == by) {
			return fmt.Errorf("%w: %v", errUnguarded, a)
		}
	}
	return nil
}
