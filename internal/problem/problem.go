// Package problem describes what is wrong with an installation, as values.
//
// The code that knows a cause makes a Problem of it. Everything else derives from lists of these values: commands,
// the web page, events, metrics and alerts. Programs decide by Kind, Severity, Subject and Facts, which are stable.
// The sentences are for people, and any release may change them.
package problem

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Problem is one thing that is wrong. Its JSON form is a contract with scripts.
type Problem struct {
	// What says in a clause what is wrong.
	What string `json:"what"`
	// Since is when it began, in RFC 3339, "" if that is unknown.
	Since string `json:"since"`
	// Means is what it means for data, and Do what helps. Do has commands between backticks.
	Means string `json:"means"`
	Do    string `json:"do"`

	Kind     Kind     `json:"kind"`
	Severity Severity `json:"severity"`
	Subject  Subject  `json:"subject"`
	Facts    Facts    `json:"facts"`
	// MutedUntil is when `health mute` stops silencing the problem, in RFC 3339, "" if it is not muted.
	MutedUntil string `json:"muted_until,omitempty"`
}

// Severity says how much a problem matters.
type Severity string

const (
	// Planned is the result of an operator's order, such as maintenance.
	Planned Severity = "planned"
	// Degraded means that clients are served, but with less redundancy or speed, or that background work fails.
	Degraded Severity = "degraded"
	// Outage means that requests of clients wait or fail.
	Outage Severity = "outage"
)

// Compare returns a positive number if s is worse than other, and 0 if they are equal. "" is the least severe.
func (s Severity) Compare(other Severity) int {
	order := []Severity{Planned, Degraded, Outage}
	return cmp.Compare(slices.Index(order, s), slices.Index(order, other))
}

// Subject is what has a problem.
type Subject struct {
	Type SubjectType `json:"type"`
	// Name is the name that commands take: cs2, mds1, or that of a volume, a pool, a machine or a backup place. A gateway has
	// the name of its machine. Copysets have their numbers, such as "3,7-9".
	Name string `json:"name"`
	// These say where a server is, as far as that is known. Disk is the mount point of its data directory.
	Machine string `json:"machine,omitempty"`
	Disk    string `json:"disk,omitempty"`
	Device  string `json:"device,omitempty"`
	Serial  string `json:"serial,omitempty"`
}

// SubjectType says what a Subject's Name is the name of.
type SubjectType string

// The types of subjects. A disk is the subject Chunkserver, MDS or Gateway of the server that uses it.
const (
	Cluster     SubjectType = "cluster"
	Pool        SubjectType = "pool"
	Machine     SubjectType = "machine"
	MDS         SubjectType = "mds"
	Chunkserver SubjectType = "chunkserver"
	Gateway     SubjectType = "gateway"
	Copysets    SubjectType = "copysets"
	Volume      SubjectType = "volume"
	BackupPlace SubjectType = "backup-place"
)

// Named returns the subject of this type with a name.
func (t SubjectType) Named(name string) Subject { return Subject{Type: t, Name: name} }

// WholeCluster is the subject of problems that are not those of one part.
func WholeCluster() Subject { return Cluster.Named("cluster") }

// Where describes the machine and the disk of a subject, "" if neither is known.
func (s Subject) Where() string {
	var parts []string
	for _, part := range [][2]string{{"machine", s.Machine}, {"disk", s.Disk}, {"device", s.Device}, {"serial number", s.Serial}} {
		if part[1] != "" {
			parts = append(parts, part[0]+" "+part[1])
		}
	}
	return strings.Join(parts, ", ")
}

// Facts are the figures of a problem. Those that do not apply to its kind are zero.
type Facts struct {
	// Copysets and Chunks count what is affected.
	Copysets int   `json:"copysets,omitempty"`
	Chunks   int64 `json:"chunks,omitempty"`
	// Volumes counts the volumes that a gateway had open.
	Volumes int `json:"volumes,omitempty"`
	// Requests counts those that have failed or wait, and WaitSeconds is the longest wait.
	Requests    uint64  `json:"requests,omitempty"`
	WaitSeconds float64 `json:"wait_seconds,omitempty"`
	// UsedPercent is how full a disk or the cluster is.
	UsedPercent int `json:"used_percent,omitempty"`
	// Until is when a maintenance or a certificate ends, in RFC 3339.
	Until string `json:"until,omitempty"`
	// Servers names the servers that are missing, with commas between them.
	Servers string `json:"servers,omitempty"`
	// Pool is that of the copysets, unless it is the default pool.
	Pool string `json:"pool,omitempty"`
}

// New returns a problem with the severity of its kind. Code that does not know the name of its own server leaves the
// subject empty, and the receiver of the problem fills it in.
func New(kind Kind, subject Subject, format string, args ...any) Problem {
	return Problem{Kind: kind, Severity: kind.Severity(), Subject: subject, What: fmt.Sprintf(format, args...)}
}

// Explained returns the problem with what it means for data, and what helps.
func (p Problem) Explained(means, do string) Problem {
	p.Means, p.Do = means, do
	return p
}

// From returns the problem with the time at which it began. The zero time means that it is unknown.
func (p Problem) From(began time.Time) Problem {
	p.Since = ""
	if !began.IsZero() {
		p.Since = began.UTC().Format(time.RFC3339)
	}
	return p
}

// String says what is wrong, where, and since when.
func (p Problem) String() string {
	text := p.What
	if p.Subject.Disk != "" {
		text += " (" + p.Subject.Where() + ")"
	}
	if p.Since != "" {
		text += " since " + p.Since
	}
	return text
}

// Sentence joins what is wrong, what it means and what helps, for outputs that have room for only one text.
func (p Problem) Sentence() string {
	text := p.What
	if p.Means != "" {
		text += ": " + p.Means
	}
	if p.Do != "" {
		text += "; " + p.Do
	}
	return text
}

// Key is the same for a problem as long as it lasts, and for all who report it.
type Key struct {
	Kind Kind        `json:"kind"`
	Type SubjectType `json:"type"`
	Name string      `json:"name"`
}

// Key leaves out the numbers of copysets, because these come and go while one fault lasts.
func (p Problem) Key() Key {
	if p.Subject.Type == Copysets {
		return Key{Kind: p.Kind, Type: Copysets}
	}
	return Key{p.Kind, p.Subject.Type, p.Subject.Name}
}

// Worst returns the highest severity of the problems that are not muted, "" if there is none.
func Worst(all []Problem) (worst Severity) {
	for _, p := range all {
		if p.MutedUntil == "" && p.Severity.Compare(worst) > 0 {
			worst = p.Severity
		}
	}
	return worst
}
