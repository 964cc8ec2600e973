package api

// Mirror is one site's view of volumes that are kept at two sites.
type Mirror struct {
	Volumes []string `json:"volumes"`
	// Role is primary or secondary. docs/guide/second-site.md lists the states.
	Role  string `json:"role"`
	State string `json:"state"`
	// To has the gateways to which this site sends while it is the primary.
	To           []string `json:"to,omitempty"`
	EverySeconds int64    `json:"every_seconds"`
	BPS          int64    `json:"bps"`
	// The secondary has every write from before SyncedAt, which is LagSeconds ago. Both are left out during the first copy.
	SyncedAt   string `json:"synced_at,omitempty"`
	LagSeconds *int64 `json:"lag_seconds,omitempty"`
	// Running says that a round or a command is under way. SentBytes counts the data of that round, or of the last.
	Running   bool   `json:"running"`
	SentBytes int64  `json:"sent_bytes"`
	Error     string `json:"error,omitempty"`
	// LostSince, after a forced promotion, is the time from which the writes of the other site may be missing.
	LostSince string `json:"lost_since,omitempty"`
	// Kept names the snapshots in which a command has kept what the volumes held.
	Kept string `json:"kept,omitempty"`
}
