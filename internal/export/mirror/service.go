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
	"github.com/opencurve/curve-nbd/backend/await"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/pairing"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/nbd"
)

const (
	// heartbeat is how often a worker renews its record and a link carries a ping. After silence, either counts as dead.
	heartbeat = 2 * time.Second
	silence   = 5 * heartbeat
	// A gateway sends so many first copies at a time, and beside them so many other rounds.
	maxFirstCopies, maxRounds = 2, 8
)

// Options of New. All but Room are needed.
type Options struct {
	Gateway *gateway.Gateway
	Meta    backend.Meta
	// Name is that of this gateway, and Host that of its machine. Group is that of task.Options.
	Name, Host, Group string
	ReadOnly          bool
	Now               func() time.Time
	Dial              func(ctx context.Context, network, address string) (net.Conn, error)
	// Room returns the free bytes of a data directory.
	Room func() int64
	// Created, if set, is told of each volume that another site has created here.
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
	// intakes has the rounds that arrive here, by mirror and worker, and receiving counts them.
	intakes   sync.Map
	receiving atomic.Int32

	mu      sync.Mutex // guards all below, which are by the id of the mirror
	known   map[string]sighting
	workers map[string]*worker
	// sending says of each round that Serve has started whether it is a first copy.
	sending map[string]bool
}

// sighting is a record, and when this gateway has first seen its version or has last failed to work on it.
type sighting struct {
	stored
	at     time.Time
	failed bool
}

// New returns a service that starts no round until Serve.
func New(o Options) *Service {
	s := &Service{Options: o, wake: make(chan struct{}, 1), known: map[string]sighting{}, workers: map[string]*worker{}, sending: map[string]bool{}}
	if o.Gateway.Traits().Layers != nil {
		s.store, _ = o.Meta.(pairing.Store)
	}
	s.follower = records.Follow(records.FeedOf(o.Meta), pairing.Prefix, s.apply)
	return s
}

func (s *Service) checkAble() error {
	if s.store == nil {
		return fmt.Errorf("%w: a store in memory has no mirrors: use `volume copy`", backend.ErrNotSupported)
	} else if s.ReadOnly {
		return fmt.Errorf("the gateway is %w: use another one", backend.ErrReadOnly)
	}
	return nil
}

// onlySends says whether the store keeps the data of one snapshot only, and so cannot be a secondary that takes rounds.
func (s *Service) onlySends() bool { return s.Gateway.Traits().Bookmarks != nil }

func (s *Service) apply(changed []backend.Record) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, one := range changed {
		if r, err := pairing.Decode(one); err == nil {
			s.known[r.ID] = sighting{stored: stored{r, one.Version}, at: time.Now()}
		} else if delete(s.known, strings.TrimPrefix(one.Key, pairing.Prefix)); one.Version != 0 {
			s.Log.Error("a mirror cannot be read", "error", err)
		}
	}
}

// enlist stops the worker that a new one at this gateway has replaced, without waiting for its next heartbeat.
func (s *Service) enlist(id string, w *worker) (leave func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if other := s.workers[id]; other != nil && other.claim > w.claim {
		w.cancel(errReplaced)
	} else if s.workers[id] = w; other != nil {
		other.cancel(errReplaced)
	}
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.workers[id] == w {
			delete(s.workers, id)
		}
	}
}

// Wake says that records may have changed. The service does not look by itself.
func (s *Service) Wake() { await.Wake(s.wake) }

// Serve sends the rounds that are due until ctx ends. All gateways of a store do, and the first to claim a round has it.
func (s *Service) Serve(ctx context.Context) {
	var rounds sync.WaitGroup
	defer rounds.Wait()
	for pause := time.Duration(0); s.store != nil && waits.Nap(ctx, pause, s.wake); {
		if pause = heartbeat; s.follower.Refresh(ctx) == nil {
			pause = s.startDue(ctx, &rounds)
		}
	}
}

// startDue starts the rounds that have waited longest, and returns when the next is due.
func (s *Service) startDue(ctx context.Context, rounds *sync.WaitGroup) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	next, places := waits.Forever, map[bool]int{true: maxFirstCopies, false: maxRounds}
	for _, first := range s.sending {
		places[first]--
	}
	for _, r := range slices.SortedFunc(maps.Values(s.known), func(a, b sighting) int { return a.Tried.Compare(b.Tried) }) {
		_, started := s.sending[r.ID]
		if wait, first := s.dueIn(r), !r.Whole(); wait > 0 {
			next = min(next, wait)
		} else if !started && places[first] > 0 {
			places[first]--
			s.sending[r.ID] = first
			rounds.Go(func() { s.takeTurn(ctx, r) })
		}
	}
	return next
}

// dueIn goes by the time of day, so that a restart delays no round, but never waits longer than an interval for a wrong clock.
func (s *Service) dueIn(r sighting) time.Duration {
	seen := time.Since(r.at)
	switch {
	case s.ReadOnly, r.State != pairing.Primary && r.State != pairing.Releasing, len(r.Peer.Gateways) == 0, !slices.Contains([]string{"", s.Host, s.Group}, r.Peer.Host):
		return waits.Forever
	case r.Worker != "":
		return silence - seen
	case r.failed, r.Error != "" && r.Gateway == s.Name: // Another gateway may reach the other site, and gets the first try.
		return 3*heartbeat - seen
	case r.Error != "":
		return heartbeat - seen
	case r.State == pairing.Releasing, r.Pending.Name != "":
		return 0
	}
	return r.Every - max(seen, s.Now().Sub(r.Tried))
}

func (s *Service) takeTurn(ctx context.Context, due sighting) {
	err := s.work(ctx, due.ID, func(r *stored) error {
		if r.Tried = s.Now(); r.version != due.version {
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
	if s.known[due.ID].version == due.version {
		s.known[due.ID] = sighting{due.stored, time.Now(), true}
	}
	delete(s.sending, due.ID)
	s.Wake()
}

// DateSnapshot gives the copy of a snapshot the time of its original.
func (s *Service) DateSnapshot(ctx context.Context, snapshot backend.VolumeID, at time.Time) error {
	if err := s.checkAble(); err != nil {
		return err
	}
	return s.store.DateSnapshot(ctx, snapshot, at)
}
