package lazyimport

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/problem"
)

const (
	// slowCall is how long a call may wait for its source before that is a trouble.
	slowCall = 5 * time.Second
	// outageLasts is how long a failure is a trouble. By then the task has tried again, and has failed or is slow.
	outageLasts = maxPause + slowCall + time.Second
)

var errSlowCall = errors.New("the source does not answer")

// otherHostError is the error of a gateway for which the address of the source would mean another server.
type otherHostError struct{ host string }

func (e *otherHostError) Error() string {
	return fmt.Sprintf("only gateways on %s can reach it", e.host)
}

// outageError says why a source cannot be used, and what helps.
type outageError struct {
	uri   string // is "" if the record could not be read
	cause error
}

func (e *outageError) Error() string {
	what, do := e.explain()
	return problem.Problem{What: what, Do: do}.Sentence()
}

func (e *outageError) explain() (what, do string) {
	switch {
	case e.uri == "":
		return e.cause.Error(), ""
	case e.cause == errSlowCall:
		return fmt.Sprintf("the source %s does not answer within %v", e.uri, slowCall), "check its server, its storage and the network"
	case errors.As(e.cause, new(*changedError)):
		return fmt.Sprintf("the source %s is refused: %v", e.uri, e.cause),
			"nothing may write to it or resize it: serve the original disk again, or repeat `volume import --lazy` with --accept-changed to take it as it is"
	case errors.As(e.cause, new(*otherHostError)):
		return fmt.Sprintf("the source %s is local: %v", e.uri, e.cause), "use the volume there, or repeat `volume import --lazy` with an address that all gateways reach"
	}
	return fmt.Sprintf("the source %s is away: %v", e.uri, e.cause),
		"bring it back, or repeat `volume import --lazy` with its new address; if it is lost, see `backup abandon --help`"
}

// Unwrap hides the cause, so that nobody takes the export's ErrNotFound or ErrClosed for the volume's.
func (e *outageError) Unwrap() error { return backend.ErrUnreachable }

// outages knows which sources have failed lately, and which keep a call waiting.
type outages struct {
	log *slog.Logger

	mu     sync.Mutex // guards the fields below
	failed map[backend.VolumeID]outage
	calls  map[*pendingCall]struct{}
}

type outage struct {
	volume      string
	err         error
	since, last time.Time
}

type pendingCall struct {
	source *source
	began  time.Time
}

func newOutages(log *slog.Logger) *outages {
	return &outages{log: log, failed: map[backend.VolumeID]outage{}, calls: map[*pendingCall]struct{}{}}
}

// watch counts a call as waiting until done.
func (all *outages) watch(s *source) (done func()) {
	call := &pendingCall{s, time.Now()}
	all.mu.Lock()
	defer all.mu.Unlock()
	all.calls[call] = struct{}{}
	return func() {
		all.mu.Lock()
		defer all.mu.Unlock()
		delete(all.calls, call)
	}
}

func (all *outages) note(v backend.VolumeInfo, err error) {
	all.mu.Lock()
	defer all.mu.Unlock()
	o := all.failed[v.ID]
	if time.Since(o.last) > outageLasts {
		o.since = time.Now()
		all.log.Warn("an import waits for its source", "volume", v.Name, "error", err)
	}
	all.failed[v.ID] = outage{v.Name, err, o.since, time.Now()}
}

func (all *outages) end(id backend.VolumeID) {
	all.mu.Lock()
	defer all.mu.Unlock()
	delete(all.failed, id)
}

// current returns the outages by volume.
func (all *outages) current() map[backend.VolumeID]outage {
	all.mu.Lock()
	defer all.mu.Unlock()
	maps.DeleteFunc(all.failed, func(_ backend.VolumeID, o outage) bool { return time.Since(o.last) > outageLasts })
	found := maps.Clone(all.failed)
	for call := range all.calls {
		v := call.source.volume
		if o, known := found[v.ID]; time.Since(call.began) >= slowCall && (!known || call.began.Before(o.since)) {
			err := &outageError{uri: call.source.cached().URI, cause: errSlowCall}
			found[v.ID] = outage{volume: v.Name, err: err, since: call.began}
		}
	}
	return found
}

func (all *outages) list() (troubles []backend.Trouble) {
	found := all.current()
	for _, id := range slices.Sorted(maps.Keys(found)) {
		o := found[id]
		what, do := o.err.Error(), ""
		if e, ok := errors.AsType[*outageError](o.err); ok {
			what, do = e.explain()
		}
		p := problem.New(problem.SourceAway, problem.Volume.Named(o.volume), "reads of what %s has not imported yet wait: %s", o.volume, what)
		troubles = append(troubles, backend.TroubleOf(p.Explained("", cmp.Or(do, "see the gateway's log")), o.since))
	}
	return troubles
}
