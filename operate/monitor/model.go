package monitor

import (
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/operate/topology"
)

// The JSON forms of these types are a contract with scripts: see docs/reference/api.md.

// Load is the IO of one second.
type Load struct {
	ReadIOPS   float32 `json:"read_iops"`
	WriteIOPS  float32 `json:"write_iops"`
	ReadBytes  float32 `json:"read_bytes_per_second"`
	WriteBytes float32 `json:"write_bytes_per_second"`
	// P99 and Slowest are latencies. Slowest includes requests that still wait.
	P99     float32 `json:"p99_seconds"`
	Slowest float32 `json:"slowest_seconds"`
	// Queue is the mean number of requests in flight. It is high for a volume that is flooded, throttled or stalled.
	Queue float32 `json:"queue"`
}

// NamedLoad is the load of a volume, or of a gateway with its host name.
type NamedLoad struct {
	Name string `json:"name"`
	// Owner is the name of a gateway in a cluster. It tells those of one machine apart.
	Owner     string `json:"owner,omitempty"`
	Load      `yaml:",inline"`
	Clients   int  `json:"clients"`
	Throttled bool `json:"throttled"`
	Stalled   bool `json:"stalled"`
}

// IOStat is the view "iostat": the open volumes and the gateways, the longest queue first.
type IOStat struct {
	At string `json:"at"`
	// Partial says that no MDS has reported the load of the other gateways.
	Partial  bool        `json:"partial"`
	Total    Load        `json:"total"`
	Volumes  []NamedLoad `json:"volumes"`
	Gateways []NamedLoad `json:"gateways"`
}

// Sample is an element of the view "history". At is in seconds since 1970.
type Sample struct {
	At   int64 `json:"at"`
	Load `yaml:",inline"`
}

// Space is the view "df". Pools is empty unless a cluster has several.
type Space struct {
	Fill  `yaml:",inline"`
	Pools []PoolSpace `json:"pools,omitempty"`
	// Tenants is the view "tenants". The overview has it only for a tenant.
	Tenants []Tenant `json:"tenants,omitempty"`
}

// Tenant is an element of the view "tenants". The one whose Name is "" has the volumes of no tenant. Limits of 0 are none.
type Tenant struct {
	Name string `json:"name"`
	// PromisedBytes and Volumes include the recycle bin.
	PromisedBytes int64  `json:"promised_bytes"`
	QuotaBytes    int64  `json:"quota_bytes"`
	Volumes       int64  `json:"volumes"`
	MaxVolumes    int64  `json:"max_volumes"`
	Snapshots     int64  `json:"snapshots"`
	MaxSnapshots  int64  `json:"max_snapshots"`
	IOPS          int64  `json:"iops"`
	BPS           int64  `json:"bps"`
	BackupTo      string `json:"backup_to"`
	// UsedBytes includes RecycledBytes. Both are those of MeasuredAt, which is "" before the first measurement.
	UsedBytes     int64  `json:"used_bytes"`
	RecycledBytes int64  `json:"recycled_bytes"`
	MeasuredAt    string `json:"measured_at"`
}

// PoolSpace is the space of one pool.
type PoolSpace struct {
	Name string `json:"name"`
	Fill `yaml:",inline"`
}

// Fill says how full the store or a pool is. The Capacity is zero if the backend does not report it.
type Fill struct {
	topology.Capacity `yaml:",inline"`
	// PromisedBytes is the sum of the sizes of all volumes.
	PromisedBytes int64 `json:"promised_bytes"`
	// DaysLeft and FullOn are nil and "" unless the used space grows.
	DaysLeft *float64 `json:"days_left"`
	FullOn   string   `json:"full_on"`
	History  []Usage  `json:"history"`
}

// Usage is the used space at an hour. At is in seconds since 1970.
type Usage struct {
	At        int64 `json:"at"`
	UsedBytes int64 `json:"used_bytes"`
}

// Overview is the view "overview".
type Overview struct {
	// State is healthy or degraded, and Summary says it in one sentence.
	State   string `json:"state"`
	Summary string `json:"summary"`
	// Severity is that of the worst problem that is not muted, "" if there is none.
	Severity problem.Severity  `json:"severity"`
	Problems []problem.Problem `json:"problems"`
	Warnings []string          `json:"warnings"`
	// StaleSeconds is the age of the figures that could not be renewed, 0 if all are current.
	StaleSeconds int64 `json:"stale_seconds"`
	// Tenant is the viewer, if that is a tenant. The overview then has only its figures.
	Tenant string `json:"tenant,omitempty"`
	// Backend is directory, memory, cluster or curvebs.
	Backend string `json:"backend"`
	Host    string `json:"host"`
	// Owner is the gateway's name in a cluster, and Control the address at which commands reach it.
	Owner   string      `json:"owner"`
	Control string      `json:"control"`
	Version string      `json:"version"`
	Volumes int         `json:"volumes"`
	Total   Load        `json:"total"`
	Busiest []NamedLoad `json:"busiest"`
	Space   Space       `json:"space"`
}

// volumeView is a volume as `volume list` prints it, with what else is known of it.
type volumeView struct {
	api.Volume
	Load         Load   `json:"load"`
	Clients      int    `json:"clients"`
	Throttled    bool   `json:"throttled"`
	Stalled      bool   `json:"stalled"`
	Snapshots    int    `json:"snapshots"`
	LastBackupAt string `json:"last_backup_at"`
	// LoadUnknown means that Load and Clients are 0 only because the reports of other gateways are missing.
	LoadUnknown bool `json:"load_unknown"`
	// AllocatedAgeSeconds says how long ago AllocatedBytes was measured.
	AllocatedAgeSeconds *int64 `json:"allocated_age_seconds,omitempty"`
	// Schedules is nil if they are not known.
	Schedules []api.Schedule `json:"schedules"`
}

// listView is a part of a long list. Total counts all items that match.
type listView[T any] struct {
	Total int `json:"total"`
	Items []T `json:"items"`
	// StaleSeconds is the age of a list that could not be renewed, and else 0.
	StaleSeconds int64 `json:"stale_seconds"`
}

// recycledView is an item of the view "recycled".
type recycledView struct {
	api.Volume
	// RemovedBy is "" if no event says it.
	RemovedBy string `json:"removed_by"`
	// NameTaken says that another volume has the name, so that a recovery needs a new one.
	NameTaken bool `json:"name_taken"`
}

// directoryView is an item of the view "directories": sums over the volumes in and below a directory.
type directoryView struct {
	Name           string  `json:"name"`
	Volumes        int     `json:"volumes"`
	Snapshots      int     `json:"snapshots"`
	SizeBytes      int64   `json:"size_bytes"`
	IOPS           float32 `json:"iops"`
	BytesPerSecond float32 `json:"bytes_per_second"`
	// LoadUnknown says that the two rates lack a volume whose load is unknown.
	LoadUnknown bool `json:"load_unknown"`
	// AllocatedBytes covers only the Measured volumes. The oldest of their figures is AllocatedAgeSeconds old.
	Measured            int   `json:"measured"`
	AllocatedBytes      int64 `json:"allocated_bytes"`
	AllocatedAgeSeconds int64 `json:"allocated_age_seconds"`
	// Unprotected counts the volumes with neither a schedule nor a mirror. It is nil if the schedules are not known.
	Unprotected *int `json:"unprotected"`
}

// targetBackups is an element of the view "backups": the backups of a volume in one target, the newest first.
type targetBackups struct {
	Target string       `json:"target"`
	Total  int          `json:"total"`
	Items  []api.Backup `json:"items"`
	// ListedAt is "" until the target has answered. Error is that of a later attempt.
	ListedAt string `json:"listed_at"`
	Error    string `json:"error"`
}

// volumePage is the view "volumes". Total counts all volumes that match.
type volumePage struct {
	Total   int          `json:"total"`
	Volumes []volumeView `json:"volumes"`
}

// taskView is an element of the view "tasks". SecondsLeft is 0 if it is not known.
type taskView struct {
	api.Task
	SecondsLeft int64 `json:"seconds_left"`
}
