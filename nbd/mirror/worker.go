package mirror

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// worker runs a round or a command on a mirror. At each site, only the newest worker may change that mirror. Its
// predecessor may be dead or behind a broken link, so a new worker cannot wait for it. Instead each worker stores a
// random token in the mirror's record, which raises the record's version. Every update is a compare-and-swap against
// the version that the worker itself last stored. The old worker can then change nothing more, and notices that at its
// next heartbeat.
type worker struct {
	*Service
	ctx     context.Context
	cancel  context.CancelCauseFunc
	beating sync.WaitGroup
	// claimVersion is the version of the record in which the worker stored its token. A later worker has a higher one.
	claimVersion uint64

	mu      waits.Mutex // guards current, and is held during an update
	current stored

	storageWatchdog watchdog
}

// stored is a record with its version.
type stored struct {
	pairing.Record
	version uint64
}

var errReplaced = fmt.Errorf("%w: another command or round has taken the mirror over: look at `volume mirror list`, and try again", backend.ErrBusy)

func (s *Service) load(ctx context.Context, id string) (stored, error) {
	r, err := s.Meta.Record(ctx, pairing.Prefix+id)
	if err != nil {
		return stored{}, err
	}
	record, err := pairing.Decode(r)
	return stored{record, r.Version}, err
}

func (s *Service) put(ctx context.Context, u pairing.Update) (stored, error) {
	u.Record.Nonce = rand.Text()
	r, err := s.store.PutMirror(ctx, u)
	if err != nil || u.Try {
		return stored{}, err
	}
	s.Wake()
	if u.Remove {
		return stored{Record: u.Record}, nil
	}
	record, err := pairing.Decode(r)
	return stored{record, r.Version}, err
}

// work claims a mirror, and runs do as its worker. admit first sees the stored record, and may change it or refuse it
// with an error. admit runs again if the claim conflicts with another update.
func (s *Service) work(ctx context.Context, id string, admit func(*stored) error, do func(*worker) error) error {
	w := &worker{Service: s}
	for claimed := false; !claimed; {
		r, err := s.load(ctx, id)
		if err != nil {
			return err
		} else if err := admit(&r); err != nil {
			return err
		}
		r.Worker, r.Gateway = rand.Text(), s.Name
		w.current, err = s.put(ctx, pairing.Update{Record: r.Record, Version: r.version})
		claimed = err == nil
		if !claimed && !errors.Is(err, backend.ErrConflict) {
			return err
		}
	}
	w.claimVersion = w.current.version
	w.ctx, w.cancel = context.WithCancelCause(ctx)
	defer s.registerWorker(id, w)()
	w.beating.Go(func() {
		for waits.Sleep(w.ctx, heartbeat) && w.commit(func(*pairing.Update) {}) == nil {
			w.checkStorage()
		}
	})
	err := do(w)
	ofRound := ctx.Err() == nil && errors.As(err, new(roundError))
	err = orCause(w.ctx, err)
	w.cancel(nil)
	w.beating.Wait()
	w.retire(ctx, err, ofRound)
	return err
}

// progress reports the worker's progress to a waiting command and to the watchdog.
func (w *worker) progress(done, total int64) {
	w.storageWatchdog.ended.Add(1)
	backend.ReportProgress(w.ctx, done, total)
}

// record returns the record as the worker has last stored it. Its slices must not be changed.
func (w *worker) record() pairing.Record {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.current.Record
}

// commit updates the record. A failure cancels the worker, because it no longer knows what is stored.
func (w *worker) commit(change func(*pairing.Update)) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ctx.Err() != nil || w.current.version == 0 {
		return cmp.Or(context.Cause(w.ctx), errReplaced)
	}
	u := pairing.Update{Record: w.current.Record, Version: w.current.version}
	u.Record.Members = slices.Clone(u.Record.Members)
	change(&u)
	next, err := w.put(w.ctx, u)
	if errors.Is(err, backend.ErrConflict) {
		err = errReplaced
	}
	if err != nil {
		w.cancel(err)
		return err
	}
	w.current = next
	return nil
}

// roundError marks the failure of a round. Unlike other errors of a command, it is stored in the record.
type roundError struct{ error }

func (e roundError) Unwrap() error { return e.error }

// retire removes the worker's token from the record, and stores outcome there if a round has failed. If that update
// fails, other gateways take over once they miss the heartbeats.
func (w *worker) retire(ctx context.Context, outcome error, failed bool) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), heartbeat)
	defer cancel()
	if r, err := w.load(ctx, w.current.ID); err == nil && r.Worker == w.current.Worker {
		r.Worker = ""
		if failed {
			r.Error, r.Refused, r.Pause = textOf(outcome), isRefusal(outcome), 0
			if isContentsError(outcome) {
				r.Pause = min(max(pauseFactor*w.Now().Sub(r.Tried), retryPause), maxPause)
			}
		}
		_, _ = w.put(ctx, pairing.Update{Record: r.Record, Version: r.version})
	}
}

// clearFailure removes the error of the last round from a record.
func clearFailure(r *pairing.Record) {
	r.Error, r.Refused, r.Pause, r.Other.Rival = "", false, 0, false
}

func failedRound(err error) error {
	if err == nil {
		return nil
	}
	return roundError{err}
}
