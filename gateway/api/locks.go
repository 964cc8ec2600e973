package api

// LockingSchedule is a schedule as the command `volume schedule` lists it.
type LockingSchedule struct {
	Schedule
	// LockSeconds is for how long each snapshot is locked.
	LockSeconds int64 `json:"lock_seconds,omitempty"`
}
