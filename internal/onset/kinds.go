package onset

import (
	"time"

	"github.com/opencurve/curve-nbd/internal/problem"
)

// rule says when the failures of a kind are listed. With the zero rule, that is from the first one until Board.OK.
type rule struct {
	// failing is how long failures must have gone on, and waiting how long a call must have made no progress.
	failing, waiting time.Duration
	// expiry, unless 0, ends the listing that long after the last failure. A caller that still fails will have tried
	// again by then.
	expiry time.Duration
}

// UntilOK stands for any kind, where the caller knows exactly when a failure ends.
const UntilOK problem.Kind = ""

var rules = map[problem.Kind]rule{
	problem.BackupFailing:     {failing: 20 * time.Second},
	problem.BackupPlaceHung:   {failing: 20 * time.Second, waiting: 20 * time.Second},
	problem.ClientOutdated:    {expiry: 5 * time.Minute},
	problem.CurveBSRefusal:    {expiry: 3 * time.Second},
	problem.PortalGroupShared: {expiry: 90 * time.Second}, // three announcements, as one gateway may write twice in a row
	problem.SourceAway:        {waiting: 5 * time.Second, expiry: 16 * time.Second},
	problem.VhostFailing:      {expiry: 5 * time.Minute},
	// A disk says by itself that it is full or read-only. Other errors are known from requests only, which clients may
	// have stopped sending.
	problem.DiskFull:     {expiry: 5 * time.Second},
	problem.DiskReadOnly: {expiry: 5 * time.Second},
	problem.VolumeErrors: {expiry: time.Minute},
}

// WaitLimit returns how long a call may make no progress before it is a problem of that kind.
func WaitLimit(kind problem.Kind) time.Duration { return rules[kind].waiting }
