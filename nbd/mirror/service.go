package mirror

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/nbd"
)

const (
	// heartbeat is how often a worker renews its record and a link carries a ping.
	heartbeat = 2 * time.Second
	// silence is how long a worker or a link may go without a heartbeat before it counts as dead.
	silence = 5 * heartbeat
	// retryPause is the time between two attempts of a gateway after a failure.
	retryPause = 3 * heartbeat
)

// Options configures New. All fields except Room and Created are required.
type Options struct {
	Gateway *gateway.Gateway
	Meta    backend.Meta
	// Name is the name of this gateway, and Host is the name of its machine. Group is the same as in task.Options.
	Name, Host, Group string
	ReadOnly          bool
	Now               func() time.Time
	Dial              func(ctx context.Context, network, address string) (net.Conn, error)
	// Room returns the free bytes of a data directory.
	Room func() int64
	// Created, if set, is called for each volume that another site has created here.
	Created func(by nbd.MirrorPeer, v backend.VolumeSpec)
	Log     *slog.Logger
}

// Service is a gateway's part in the mirrors of its store. Its methods may be called concurrently.
type Service struct {
	Options
	// store is nil if the backend has no mirrors.
	store    pairing.Store
	follower *records.Follower
	wake     chan struct{}
	// incomingRounds maps a mirror's id, followed by its worker's token, to the roundWriter of a round that is arriving.
	incomingRounds sync.Map
	// receiving counts the rounds that are arriving.
	receiving atomic.Int32
	peers     peers

	mu      sync.Mutex // guards all below; the maps are by the id of the mirror
	known   map[string]seenRecord
	workers map[string]*worker
	// started has the mirrors for which Serve runs a round or a check.
	started map[string]bool
	checks  map[string]check
	// stalledAt is when a round has last failed because this gateway got no answer from its chunkservers.
	stalledAt time.Time
}

// seenRecord is this gateway's cached copy of a record.
type seenRecord struct {
	stored
	// at is when this gateway first saw this version of the record, or when it last failed to work on it.
	at time.Time
	// failed says that an attempt of this gateway has left the version unchanged.
	failed bool
	// unrecorded is the error of that attempt, which could not be stored in the record.
	unrecorded string
	// expires caches expiryOf(Peer).
	expires int64
}

// New returns a service that starts no round until Serve.
func New(o Options) *Service {
	s := &Service{Options: o, wake: make(chan struct{}, 1), known: map[string]seenRecord{}, workers: map[string]*worker{}, started: map[string]bool{}, checks: map[string]check{}}
	s.peers.all = map[string]*peer{}
	if o.Gateway.Traits().Layers != nil {
		s.store, _ = o.Meta.(pairing.Store)
	}
	s.follower = records.Follow(records.FeedOf(o.Meta), pairing.Prefix, s.apply)
	return s
}

func (s *Service) checkSupported() error {
	if s.store == nil {
		return fmt.Errorf("%w: a store in memory has no mirrors: use `volume copy`", backend.ErrNotSupported)
	} else if s.ReadOnly {
		return fmt.Errorf("the gateway is %w: use another one", backend.ErrReadOnly)
	}
	return nil
}

// onlySends reports whether the store keeps the data of only one snapshot per volume, as CurveBS does. Such a store
// cannot receive rounds.
func (s *Service) onlySends() bool { return s.Gateway.Traits().Bookmarks != nil }

// apply updates known with the records that have changed.
func (s *Service) apply(changed []backend.Record) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, one := range changed {
		if r, err := pairing.Decode(one); err == nil {
			s.known[r.ID] = seenRecord{stored: stored{r, one.Version}, at: time.Now(), expires: expiryOf(r.Peer)}
		} else {
			id := strings.TrimPrefix(one.Key, pairing.Prefix)
			delete(s.known, id)
			delete(s.checks, id)
			if one.Version != 0 {
				s.Log.Error("a mirror cannot be read", "error", err)
			}
		}
	}
}

// registerWorker registers a worker. If this gateway has two workers for the mirror, it cancels the older one at once, instead
// of leaving it to notice at its next heartbeat.
func (s *Service) registerWorker(id string, w *worker) (leave func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if other := s.workers[id]; other != nil && other.claimVersion > w.claimVersion {
		w.cancel(errReplaced)
	} else {
		s.workers[id] = w
		if other != nil {
			other.cancel(errReplaced)
		}
	}
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.workers[id] == w {
			delete(s.workers, id)
		}
	}
}

// Wake tells the service that records may have changed. The service does not poll them.
func (s *Service) Wake() { waits.Wake(s.wake) }

// Serve sends the rounds that are due until ctx ends. Every gateway of a store runs it, and the first to claim a round
// sends that round.
func (s *Service) Serve(ctx context.Context) {
	var rounds sync.WaitGroup
	defer rounds.Wait()
	for pause := time.Duration(0); s.store != nil && waits.Nap(ctx, pause, s.wake); {
		pause = heartbeat
		if s.follower.Refresh(ctx) == nil {
			pause = s.startDue(ctx, &rounds)
		}
	}
}

// startDue starts the rounds and checks that are due, beginning with the mirror that has waited longest. It returns the
// time until the next one is due.
func (s *Service) startDue(ctx context.Context, rounds *sync.WaitGroup) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	next, used := waits.Forever, map[string]bool{}
	for _, r := range slices.SortedFunc(maps.Values(s.known), func(a, b seenRecord) int { return a.Tried.Compare(b.Tried) }) {
		used[keyOf(r.Peer)] = true
		if s.started[r.ID] || s.ReadOnly || len(r.Peer.Gateways) == 0 || !slices.Contains([]string{"", s.Host, s.Group}, r.Peer.Host) {
			continue
		}
		wait, kind, run := s.dueIn(r), workRound, s.takeTurn
		if wait != waits.Forever && time.Since(s.stalledAt) < stallPenalty {
			wait += heartbeat
		}
		if checkIn := s.checkDueIn(r); wait > 0 && checkIn < wait {
			wait, kind, run = checkIn, workCheck, s.check
		} else if !r.Whole() {
			kind = workFirstCopy
		}
		if wait > 0 {
			next = min(next, wait)
		} else if s.peers.take(r.Peer, kind) {
			s.started[r.ID] = true
			rounds.Go(func() {
				run(ctx, r)
				s.peers.release(r.Peer, kind)
				s.mu.Lock()
				defer s.mu.Unlock()
				delete(s.started, r.ID)
				s.Wake()
			})
		}
	}
	s.peers.keep(used)
	return next
}

// dueIn returns the time until this gateway should start a round of a mirror. It uses the wall clock, so that a restart
// delays no round. If that clock is wrong, it still waits no longer than one interval. The caller holds mu.
func (s *Service) dueIn(r seenRecord) time.Duration {
	seen := time.Since(r.at)
	switch {
	case r.State != pairing.Primary && r.State != pairing.Releasing:
		return waits.Forever
	case r.Worker != "":
		return silence - seen
	case r.failed, r.Error != "":
		pause := heartbeat
		if r.failed || r.Gateway == s.Name { // let the other gateways try first: one of them may reach the other site
			pause = retryPause
		}
		return max(max(pause, r.Pause)-seen, retryPause-time.Since(s.peers.get(r.Peer).away))
	case r.State == pairing.Releasing, r.Pending.Name != "", r.DryRun, s.checkOf(r.Record).isPersistent():
		return -seen
	}
	return r.Every - max(seen, s.Now().Sub(r.Tried))
}

// takeTurn sends a round or a release that is due, unless another gateway has changed the record first.
func (s *Service) takeTurn(ctx context.Context, due seenRecord) {
	err := s.work(ctx, due.ID, func(r *stored) error {
		r.Tried = s.Now()
		if r.version != due.version {
			return errReplaced
		}
		return nil
	}, func(w *worker) error {
		if due.State == pairing.Releasing {
			return w.release()
		}
		return w.catchUp(false)
	})
	if err != nil && ctx.Err() == nil && !errors.Is(err, errReplaced) && due.Error == "" && !due.failed {
		s.Log.Warn("a round of a mirror has failed, and will be repeated", "volumes", due.Names(), "error", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.checks[due.ID] = check{address: addressOf(due.Record), at: time.Now()}
	if s.known[due.ID].version == due.version {
		due.at, due.failed, due.unrecorded = time.Now(), true, ""
		if err != nil && ctx.Err() == nil && !errors.Is(err, errReplaced) {
			due.unrecorded = textOf(err)
		}
		s.known[due.ID] = due
	}
}

// DateSnapshot gives the copy of a snapshot the time of its original.
func (s *Service) DateSnapshot(ctx context.Context, snapshot backend.VolumeID, at time.Time) error {
	if err := s.checkSupported(); err != nil {
		return err
	}
	return s.store.DateSnapshot(ctx, snapshot, at)
}
