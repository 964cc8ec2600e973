package backend

import "time"

// EarliestTime is before this program was written. A clock that shows less was never set.
func EarliestTime() time.Time { return time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC) }
