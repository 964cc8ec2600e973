package lazyimport

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"

	"golang.org/x/sync/semaphore"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/onset"
	"github.com/opencurve/curve-nbd/internal/problem"
)

// Sources has a gateway's connections to the exports that volumes import. A volume's clients and its task share one,
// because qemu-nbd accepts only one by default.
type Sources struct {
	meta    backend.Meta
	host    string
	log     *slog.Logger
	dial    dialer
	outages onset.Board[backend.VolumeID, outage]

	mu   sync.Mutex // guards open, and source.users
	open map[backend.VolumeID]*source
}

// NewSources does no IO. host names this machine, or is "" if the store has no gateways on others.
func NewSources(meta backend.Meta, host string, log *slog.Logger) *Sources {
	return &Sources{meta: meta, host: host, log: log, dial: dialNBD, open: map[backend.VolumeID]*source{}}
}

// acquire returns the source of a volume, without any IO. The last release closes it. A release may be repeated.
func (all *Sources) acquire(v backend.VolumeInfo) (_ *source, release func()) {
	all.mu.Lock()
	defer all.mu.Unlock()
	s := all.open[v.ID]
	if s == nil {
		s = &source{all: all, volume: v, turn: semaphore.NewWeighted(1)}
		s.life, s.end = context.WithCancel(context.Background())
		all.open[v.ID] = s
	}
	s.users++
	return s, sync.OnceFunc(func() {
		all.mu.Lock()
		s.users--
		last := s.users == 0
		if last {
			delete(all.open, v.ID)
		}
		all.mu.Unlock()
		if last {
			s.end()
			s.reset()
		}
	})
}

// source is the export of one volume. It connects when it is used, so a volume opens while its export is away.
type source struct {
	all    *Sources
	volume backend.VolumeInfo
	// users is guarded by Sources.mu.
	users int
	life  context.Context
	end   context.CancelFunc
	// turn is held while the source is suspended. An attempt waits for it before it connects.
	turn *semaphore.Weighted

	mu sync.Mutex // guards the fields below
	// known is the record as it was last read. It is zero before that.
	known   origin
	attempt *attempt
}

// attempt is one attempt to connect. All callers share it until it fails or its connection breaks.
type attempt struct {
	cancel context.CancelFunc
	done   chan struct{} // is closed when the fields below are set
	conn   *connection
	err    error
}

// errUnreadable is the error of a range that an export cannot read, although it reads others.
var errUnreadable = fmt.Errorf("%w of the import's source", backend.ErrIO)

func (s *source) cached() origin {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.known
}

// reload reads the record again.
func (s *source) reload(ctx context.Context) (origin, error) {
	o, err := loadOrigin(ctx, s.all.meta, s.volume.ID)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil {
		o.Copied = max(o.Copied, s.known.Copied)
		s.known = o
	}
	return s.known, err
}

// origin returns the record, and reads it only the first time.
func (s *source) origin(ctx context.Context) (origin, error) {
	if o := s.cached(); o.Size > 0 {
		return o, nil
	}
	o, err := s.reload(ctx)
	if err != nil {
		return o, s.fail(ctx, err)
	}
	return o, nil
}

// read returns a range in a new buffer. It returns errUnreadable only if the server fails the range twice, and delivers
// its first block in between. A server that fails all reads counts as away, since it may have lost its own storage.
func (s *source) read(ctx context.Context, off, end int64) (data []byte, _ error) {
	var unreadable error
	err := s.use(ctx, func(ctx context.Context, c *connection) (err error) {
		if data, err = c.read(ctx, off, end); !isRefusal(err) {
			return err
		}
		if err := s.cached().Fingerprint.checkHead(ctx, c); err != nil {
			return err
		}
		if data, err = c.read(ctx, off, end); isRefusal(err) {
			unreadable, err = fmt.Errorf("%w: %v", errUnreadable, err), nil
		}
		return err
	})
	return data, errors.Join(err, unreadable)
}

// extents describes the beginning of a range. Its holes read as zeros.
func (s *source) extents(ctx context.Context, off, end int64) (found []backend.Extent, _ error) {
	err := s.use(ctx, func(ctx context.Context, c *connection) (err error) {
		found, err = c.extents(ctx, off, end)
		return err
	})
	return found, err
}

// use runs call on a connection whose fingerprint was checked. If call fails, the next use connects anew. All errors
// are backend.ErrUnreachable.
func (s *source) use(ctx context.Context, call func(context.Context, *connection) error) (err error) {
	defer s.all.outages.Waiting(problem.SourceAway, s.volume.ID, outage{source: s}).End()
	a := s.currentAttempt()
	select {
	case <-a.done:
		err = a.err
		if err == nil {
			err = call(ctx, a.conn)
		}
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err == nil {
		s.all.outages.OK(s.volume.ID)
		return nil
	}
	if ctx.Err() == nil {
		s.drop(a)
	}
	return s.fail(ctx, err)
}

// fail wraps an error with advice, and reports it as an outage unless the caller or the source was cancelled.
func (s *source) fail(ctx context.Context, cause error) error {
	err := &outageError{uri: s.cached().URI, cause: cause}
	if ctx.Err() == nil && s.life.Err() == nil {
		if s.all.outages.Fail(problem.SourceAway, s.volume.ID, outage{s, err}) {
			s.all.log.Warn("an import waits for its source", "volume", s.volume.Name, "error", err)
		}
	}
	return err
}

func (s *source) currentAttempt() *attempt {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.attempt == nil {
		ctx, cancel := context.WithCancel(s.life)
		a := &attempt{cancel: cancel, done: make(chan struct{})}
		s.attempt = a
		go func() {
			defer close(a.done)
			a.conn, a.err = s.connect(ctx)
		}()
	}
	return s.attempt
}

// connect dials the address that the record has now, or had last if the metadata do not answer.
func (s *source) connect(ctx context.Context) (*connection, error) {
	if err := s.turn.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	s.turn.Release(1)
	brief, cancel := context.WithTimeout(ctx, backend.CheckTimeout)
	defer cancel()
	o, err := s.reload(brief)
	if o.Size == 0 {
		return nil, err
	}
	if o.Host != "" && o.Host != s.all.host {
		return nil, &otherHostError{o.Host}
	}
	c, err := s.all.dial.connect(ctx, o.URI)
	if err != nil {
		return nil, err
	}
	if err := o.Fingerprint.check(ctx, c); err != nil {
		c.close()
		return nil, err
	}
	return c, nil
}

// suspend closes the connection, and allows no new one until resume. That lets a probe connect to a server that accepts
// only one client.
func (s *source) suspend(ctx context.Context) (resume func(), _ error) {
	if err := s.turn.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	s.reset()
	return func() { s.turn.Release(1) }, nil
}

// reset closes the connection, if there is one.
func (s *source) reset() {
	s.mu.Lock()
	a := s.attempt
	s.mu.Unlock()
	if a != nil {
		s.drop(a)
	}
}

func (s *source) drop(a *attempt) {
	s.mu.Lock()
	if s.attempt == a {
		s.attempt = nil
	}
	s.mu.Unlock()
	a.cancel()
	<-a.done
	if a.conn != nil {
		a.conn.close()
	}
}
