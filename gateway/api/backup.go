package api

// Backup is a copy of a snapshot, in a directory or in S3.
type Backup struct {
	// Name is VOLUME/ID.
	Name      string `json:"name"`
	Volume    string `json:"volume"`
	Snapshot  string `json:"snapshot"`
	SizeBytes int64  `json:"size_bytes"`
	// DataBytes is what a restore copies. AddedBytes is what this backup has sent, after compression.
	DataBytes  int64 `json:"data_bytes"`
	AddedBytes int64 `json:"added_bytes"`
	// TakenAt is the moment of the snapshot.
	TakenAt string `json:"taken_at"`
	// Unreadable: its manifest is damaged, and Name is only the ID.
	Unreadable bool `json:"unreadable"`
	// LockedUntil is when the bucket's object lock stops protecting it, in the LockMode "compliance" or "governance".
	// WhyUnlocked says why it has no lock, if the bucket may have object lock.
	LockedUntil string `json:"locked_until,omitempty"`
	LockMode    string `json:"lock_mode,omitempty"`
	WhyUnlocked string `json:"why_unlocked,omitempty"`
	// WhyAllRead, in the result of `backup create`, says why it has read more than the changes.
	WhyAllRead string `json:"why_all_read,omitempty"`
}

// BackupTarget is a place for backups that has a name.
type BackupTarget struct {
	Name      string `json:"name"`
	URL       string `json:"url"`
	Endpoint  string `json:"endpoint"`
	Encrypted bool   `json:"encrypted"`
	// Retention is that of Pruned, as it was when the target was added.
	Retention string `json:"retention,omitempty"`
}

// Restored is the result of a restore.
type Restored struct {
	Backup    string `json:"backup"`
	Volume    string `json:"volume"`
	SizeBytes int64  `json:"size_bytes"`
	// SkippedBytes were damaged, and are zeros now. The 100th range covers all that follow it.
	SkippedBytes int64          `json:"skipped_bytes"`
	Skipped      []SkippedRange `json:"skipped"`
}

// SkippedRange is bytes of a restored volume.
type SkippedRange struct {
	Offset int64 `json:"offset"`
	Length int64 `json:"length"`
}

// Verified says how many backups were found intact, and whether all their data was read.
type Verified struct {
	Backups int  `json:"backups"`
	Data    bool `json:"data"`
}

// Pruned says what a prune has deleted.
type Pruned struct {
	Objects    int   `json:"objects"`
	FreedBytes int64 `json:"freed_bytes"`
	// It has skipped the volumes that are being backed up, and those of other clusters.
	BusyVolumes    int `json:"busy_volumes"`
	ForeignVolumes int `json:"foreign_volumes"`
	// Retention is "versioned" for a bucket that keeps deleted objects, and "locked" if it also has object lock.
	// Their bytes are then RetainedBytes, and not FreedBytes.
	Retention     string `json:"retention,omitempty"`
	RetainedBytes int64  `json:"retained_bytes,omitempty"`
}

// Schedule makes snapshots of a volume, or backups if it has a target.
type Schedule struct {
	Volume       string `json:"volume"`
	VolumeID     uint64 `json:"volume_id"`
	Target       string `json:"target"`
	EverySeconds int64  `json:"every_seconds"`
	KeepLast     int    `json:"keep_last"`
	KeepDaily    int    `json:"keep_daily"`
	KeepWeekly   int    `json:"keep_weekly"`
	NextAt       string `json:"next_at"`
	// LockSeconds is for how long each snapshot is locked.
	LockSeconds int64 `json:"lock_seconds,omitempty"`
	// Inherited says that the volume has it from its top directory.
	Inherited bool `json:"inherited,omitempty"`
	// Paused says that the volume is the secondary of a mirror, so that nothing is made at NextAt.
	Paused bool `json:"paused,omitempty"`
	// Task and Error are those of the last turn.
	Task  string `json:"task"`
	Error string `json:"error"`
}
