package backend

import (
	"context"
	"fmt"
)

// LimitWatcher is a Meta that knows how close the metadata are to their limits.
type LimitWatcher interface {
	// LimitWarnings returns a LimitWarning for each limit that is near.
	LimitWarnings(ctx context.Context) ([]string, error)
}

// LimitWarning returns a warning if 80 % of a limit are used, and otherwise none. Its form is
// "SUBJECT has USED of at most LIMIT UNITS: CURE".
func LimitWarning(subject string, used, limit int, units, cure string) []string {
	if int64(used)*5 < int64(limit)*4 {
		return nil
	}
	return []string{fmt.Sprintf("%s has %d of at most %d %s: %s", subject, used, limit, units, cure)}
}
