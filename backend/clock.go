package backend

import "time"

// EarliestTime is a time before this program was written. A clock that shows an earlier time was never set.
func EarliestTime() time.Time { return time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC) }
