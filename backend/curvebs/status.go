package curvebs

import (
	"context"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/brpc"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
)

// errRemoved is the error for IO on a volume that is gone. Callers would take ErrNotFound for a hole.
var errRemoved = fmt.Errorf("%w: the volume was removed or renamed", backend.ErrStaleEpoch)

// meaning is what a status of CurveBS means in the terms of package backend.
type meaning struct {
	class error
	text  string
}

var mdsStatuses = map[int32]meaning{
	curvepb.Exists:       {backend.ErrExists, "the name is taken"},
	curvepb.NotFound:     {backend.ErrNotFound, "CurveBS has no such volume or directory"},
	curvepb.NoDirectory:  {backend.ErrNotFound, "CurveBS has no such directory"},
	curvepb.NotDirectory: {backend.ErrInvalid, "a volume has the name of one of its directories: choose another name"},
	curvepb.BadArgument:  {backend.ErrInvalid, "CurveBS refuses the name, the stripes or the offset"},
	curvepb.Shrinks:      {backend.ErrInvalid, "a volume cannot shrink"},
	curvepb.BadExtent:    {backend.ErrInvalid, "a volume of CurveBS grows by whole segments: give the size in whole GiB"},
	curvepb.BadLength: {backend.ErrInvalid, "CurveBS refuses the size: by default it must be whole GiB, at least 10 GiB, " +
		"and no more than its mds.curvefs.maxFileLength or its free space"},
	curvepb.NotAllocated:     {backend.ErrNotFound, "the segment is not allocated"},
	curvepb.NoPoolset:        {backend.ErrInvalid, "CurveBS does not have the poolset for the volume"},
	curvepb.NoSnapshotServer: {backend.ErrBusy, "it has had lazy clones, and the MDS cannot ask Curve's snapshot server about them: start that server"},
	curvepb.NotSupported:     {backend.ErrBusy, "CurveBS refuses this just after an MDS has begun to lead: try again in a minute"},
	curvepb.NotEmpty:         {backend.ErrBusy, "the directory is not empty"},
	curvepb.HasSnapshot:      {backend.ErrBusy, "CurveBS is making or deleting a snapshot of it: try again when that has ended; if nothing uses that snapshot, see `volume snapshot rm VOLUME@stray`"},
	curvepb.TooEarly:         {backend.ErrBusy, "CurveBS makes no snapshot for 50 seconds after an MDS has begun to lead: try again then"},
	curvepb.OldClient:        {backend.ErrBusy, "CurveBS refuses a snapshot while a client before version 0.0.6 has the volume open: upgrade or stop that client"},
	curvepb.InUse:            {backend.ErrBusy, "a client has it open, or had it open within the last 50 seconds and has not closed it"},
	curvepb.OtherID:          {backend.ErrExists, "another volume has the name"},
	curvepb.BeingPurged:      {backend.ErrNotFound, "it is being purged"},
	curvepb.HasClones:        {backend.ErrBusy, "a lazy clone reads from it: flatten the clone first"},
	curvepb.LazyInBin:        {backend.ErrNotSupported, "CurveBS cannot recover a lazy clone"},
	curvepb.OldEpoch:         {backend.ErrStaleEpoch, "the MDS has a newer epoch"},
	// These may be temporary. They map to ErrUnreachable so that callers wait and retry.
	curvepb.CannotPlace: {backend.ErrUnreachable, "no pool of CurveBS takes a new segment: " +
		"add space, purge volumes, or allow a logical pool again; `curve_ops_tool space` shows what is free"},
	curvepb.StorageError:  {backend.ErrUnreachable, "the MDS cannot use its etcd: see its log"},
	curvepb.InternalError: {backend.ErrUnreachable, "the MDS has failed: see its log"},
}

// statusError is an answer of the MDS other than OK.
type statusError struct {
	status int32
	meaning
}

func (e *statusError) Error() string { return fmt.Sprintf("%v: %s", e.class, e.text) }
func (e *statusError) Unwrap() error { return e.class }

func (m *mdsClient) statusError(status int32) error {
	what, known := mdsStatuses[status]
	switch {
	case status == curvepb.OK:
		return nil
	case status == curvepb.Denied: // CurveBS has one status for three causes
		what = meaning{backend.ErrDenied, fmt.Sprintf("CurveBS refuses the user %q: check that this user owns the volume and its directories, "+
			"that the password is right (only root has one), and that this machine's clock is within 15 seconds of the clock of the MDS", m.user)}
	case !known:
		what = meaning{backend.ErrIO, fmt.Sprintf("the MDS of CurveBS answers with status %d: see its log", status)}
	}
	return &statusError{status, what}
}

// isUnanswered reports whether err is a failure other than ErrNotFound, which leaves the state at the MDS unknown.
func isUnanswered(err error) bool { return err != nil && !errors.Is(err, backend.ErrNotFound) }

// statusOf returns the status of the MDS in an error, and OK if it has none.
func statusOf(err error) int32 {
	if e, ok := errors.AsType[*statusError](err); ok {
		return e.status
	}
	return curvepb.OK
}

var chunkStatuses = map[int32]meaning{
	curvepb.Redirected: {backend.ErrNotLeader, "redirected"},
	curvepb.Invalid:    {backend.ErrInvalid, "the range is not whole blocks of the chunk"},
	curvepb.NoSpace:    {backend.ErrNoSpace, "no space"},
	curvepb.Failed:     {backend.ErrIO, "it has failed: see its log; for a lazy clone, check that it reaches S3"},
	curvepb.NoCopyset:  {backend.ErrNoCopyset, "no such copyset"},
	curvepb.Overloaded: {backend.ErrOverload, "too many requests"},
}

// chunkError returns the error for a chunkserver's status other than OK.
func chunkError(s *server, status int32) error {
	if what, known := chunkStatuses[status]; known {
		return fmt.Errorf("%w: %v: %s", what.class, s, what.text)
	}
	return fmt.Errorf("%w: %v answers with status %d: see its log", backend.ErrIO, s, status)
}

// callError returns the error for a call to a chunkserver that has brought no status.
func callError(s *server, err error) error {
	remote, answered := errors.AsType[*brpc.RemoteError](err)
	switch {
	case errors.Is(err, backend.ErrClosed), errors.Is(err, backend.ErrStaleEpoch):
		return err
	case errors.Is(err, context.Canceled):
		return fmt.Errorf("%w: %v: %w", backend.ErrOutcomeUnknown, s, err)
	case errors.Is(err, brpc.ErrNotSent):
		return fmt.Errorf("%w: %v: %w", backend.ErrUnreachable, s, err)
	case answered && remote.Code < brpc.CodeInternal:
		return fmt.Errorf("%w: %v: %w", backend.ErrIO, s, err)
	}
	return fmt.Errorf("%w: %v: %w", backend.ErrOutcomeUnknown, s, err)
}
