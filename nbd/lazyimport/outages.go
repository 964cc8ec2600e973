package lazyimport

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/onset"
	"github.com/opencurve/curve-nbd/internal/problem"
)

// An outage is any reason for which a source cannot be used: it is away, slow, changed, or local to another machine.
// Reads wait during an outage instead of failing, so Troubles has to report it.

// slowCall is how long a call may wait for its source before that is a trouble.
var slowCall = onset.WaitLimit(problem.SourceAway)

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

// Unwrap hides the cause, so that callers do not mistake the export's ErrNotFound or ErrClosed for the volume's.
func (e *outageError) Unwrap() error { return backend.ErrUnreachable }

// outage is the failure of a source. err is nil if the source is only slow to answer.
type outage struct {
	source *source
	err    error
}

// Troubles names the volumes whose source is away, slow or refused.
func (all *Sources) Troubles() (troubles []backend.Trouble) {
	found := all.outages.All()
	for _, id := range slices.Sorted(maps.Keys(found)) {
		o, name := found[id].Cause, found[id].Cause.source.volume.Name
		if o.err == nil {
			o.err = &outageError{uri: o.source.cached().URI, cause: errSlowCall}
		}
		what, do := o.err.Error(), ""
		if e, ok := errors.AsType[*outageError](o.err); ok {
			what, do = e.explain()
		}
		p := problem.New(problem.SourceAway, problem.Volume.Named(name), "reads of what %s has not imported yet wait: %s", name, what)
		troubles = append(troubles, backend.TroubleOf(p.Explained("", cmp.Or(do, "see the gateway's log")), found[id].Since))
	}
	return troubles
}
