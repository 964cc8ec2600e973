package scsi

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// ErrReservationsChanged means that another writer has changed the state since it was loaded.
var ErrReservationsChanged = errors.New("reservations were changed meanwhile")

// ReservationStore keeps the persistent reservations of one unit, for every
// gateway that serves it. Methods may be called concurrently.
type ReservationStore interface {
	// Load returns the state and its version; nil and 0 if there is none.
	Load(ctx context.Context) (state []byte, version uint64, err error)
	// Swap replaces the state if it still has that version, and returns the new, larger version. Otherwise it returns
	// ErrReservationsChanged.
	Swap(ctx context.Context, version uint64, state []byte) (uint64, error)
	// Durable says that the state outlives a loss of power.
	Durable() bool
}

// MemoryStore is a ReservationStore for one process.
type MemoryStore struct {
	mu      sync.Mutex // guards all below
	state   []byte
	version uint64
}

// NewMemoryStore returns an empty store.
func NewMemoryStore() *MemoryStore { return &MemoryStore{} }

// Load implements ReservationStore.
func (s *MemoryStore) Load(context.Context) ([]byte, uint64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state, s.version, nil
}

// Swap implements ReservationStore.
func (s *MemoryStore) Swap(_ context.Context, version uint64, state []byte) (uint64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if version != s.version {
		return 0, ErrReservationsChanged
	}
	s.state, s.version = state, version+1
	return s.version, nil
}

// Durable implements ReservationStore.
func (s *MemoryStore) Durable() bool { return false }

func load(ctx context.Context, s ReservationStore) (r reservations, version uint64, err error) {
	b, version, err := s.Load(ctx)
	if err != nil {
		return r, version, err
	}
	if r, err = decodeReservations(b); err != nil {
		err = fmt.Errorf("%w: %w", backend.ErrIO, err)
	}
	return r, version, err
}

// maxSwaps bounds how often a change is tried while others change the state too.
const maxSwaps = 100

// change is what a service action has done to the stored state.
type change struct {
	before, after reservations
	version       uint64   // of after
	refused       *refusal // nil if it was carried out
}

// storeChange applies a change to the stored state. With u.changing held.
func (u *Unit) storeChange(ctx context.Context, apply func(reservations) (reservations, *refusal)) (c change, err error) {
	for range maxSwaps {
		b, version, err := u.reservations.Load(ctx)
		if err != nil {
			return c, err
		}
		before, err := decodeReservations(b)
		if err != nil {
			return c, err
		}
		after, refused := apply(before)
		c = change{before: before, after: after, version: version, refused: refused}
		state := after.Encode()
		if refused != nil || bytes.Equal(state, b) {
			return c, nil
		}
		c.version, err = u.reservations.Swap(ctx, version, state)
		if err == nil || !errors.Is(err, ErrReservationsChanged) {
			return c, err
		}
	}
	return c, ErrReservationsChanged
}

// abortTimeout bounds how long Refresh waits for commands to end.
const abortTimeout = 200 * time.Millisecond

var errAborting = errors.New("commands that a preemption ends are still in execution")

// Refresh loads the stored reservations and enforces them. The transport calls it when another gateway may have changed
// them. On success, the returned version is enforced, and the commands that a PREEMPT AND ABORT has aborted have ended.
// If some are still executing after abortTimeout, Refresh fails and must be called again.
func (u *Unit) Refresh(ctx context.Context) (version uint64, err error) {
	version, err = u.reload(ctx)
	limited, cancel := context.WithTimeout(ctx, abortTimeout)
	defer cancel()
	if err == nil && waits.PollFor(limited, func() bool { return u.aborting.Load() <= 0 }) != nil {
		err = cmp.Or(ctx.Err(), errAborting)
	}
	return version, err
}

// reload loads and enforces the stored state. Service actions wait for it, so it has their timeout.
func (u *Unit) reload(ctx context.Context) (version uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, reserveTimeout)
	defer cancel()
	u.changing.Lock()
	defer u.changing.Unlock()
	next, version, err := load(ctx, u.reservations)
	if err == nil {
		u.enforce(next, nil)
	}
	return version, err
}

// enforce makes next the state that commands are checked against. Nexuses that lose rights get a unit attention, except
// the nexus by, which has requested the change. The commands that enforce aborts have ended when u.aborting is 0. The
// caller holds u.changing.
func (u *Unit) enforce(next reservations, by *Nexus) {
	initiator, port := "", uint16(0)
	if by != nil {
		initiator, port = by.initiator, by.port.ID
	}
	type ended struct {
		nexus *Nexus
		code  Code
	}
	var aborted []ended
	u.mu.Lock()
	paths := u.inExecution()
	for _, notice := range u.persist.notices(&next, initiator, port) {
		for _, n := range paths {
			if n.initiator != notice.initiator || n.port.ID != notice.port {
				continue
			}
			if notice.aborted {
				aborted = append(aborted, ended{n, notice.code})
				n.prevents = false // the initiator may never return to allow removal
				continue
			}
			n.attentions.add(notice.code)
		}
	}
	u.persist = next
	u.refreshAccess()
	u.recallSanitize()
	u.mu.Unlock()
	for _, e := range aborted {
		u.aborting.Add(1)
		e.nexus.abortAll(func() { u.aborting.Add(-1) }, CommandsCleared, e.code)
	}
}
