// Package events keeps the audit log: what people, schedules and the cluster itself have changed.
//
// The log is in the records of the metadata. New events go to one head record, which numbers them. When a source has
// a page of events there, they move to a ring of pages. Each source has a ring of its own, so that schedules cannot
// displace what people did. An append therefore costs the same however long the log is.
//
// In a cluster, a Keeper in the MDS takes the new events out of the head that a gateway sends, and stores them itself.
package events

import (
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// Source says what has caused an event.
type Source string

// The sources.
const (
	Person   Source = "person"
	Schedule Source = "schedule"
	System   Source = "system"
	// Tenant is apart from Person, so that tenants cannot displace what admins did.
	Tenant Source = "tenant"
)

// Failover is the Action of a leader change that nobody has planned.
const Failover = "failover"

// These are the Actions that destroy data, beside VolumeRemoved and VolumePurged.
const (
	SnapshotRemoved = "volume snapshot rm"
	RolledBack      = "volume snapshot rollback"
)

// VolumeRead is the Action of an export or a copy, at its source.
const VolumeRead = "volume export or copy"

// These are the Actions of the beginning and the end of a problem.
const (
	ProblemBegun = "problem begun"
	ProblemEnded = "problem ended"
)

// Event is one change. Its JSON form is a contract with scripts, and is stored.
type Event struct {
	// ID grows with each event.
	ID     uint64    `json:"id"`
	At     time.Time `json:"at"`
	Source Source    `json:"source"`
	Who    string    `json:"who"`
	// From is a host name or an IP address.
	From string `json:"from"`
	// Action is a command, such as "volume snapshot rm", or what has happened, such as "failover".
	Action  string `json:"action"`
	Subject string `json:"subject"`
	Detail  string `json:"detail"`
	// Problem is the kind of the problem that has begun or ended. The Detail begins with it too, because an older
	// server drops this field when it stores further events.
	Problem problem.Kind `json:"problem,omitempty"`
	// VolumeID is set if a command has returned the volume that it has changed, and for a purge. A server of an earlier
	// release drops it.
	VolumeID backend.VolumeID `json:"volume_id,omitempty"`

	// Only a Keeper sets the fields below, so no caller can forge them.

	// Certificate has the role and the name in the certificate that has reported the event, or has made the call.
	Certificate string `json:"certificate,omitempty"`
	// SeenByMDS says that the MDS has served or refused the call itself, and does not repeat a report.
	SeenByMDS bool `json:"seen_by_mds,omitempty"`
	// StoredAt is the time of the MDS, if At was far from it.
	StoredAt time.Time `json:"stored_at,omitzero"`
	// Ring separates events of one certificate and source that must not displace each other.
	Ring string `json:"-"`
}

// bounded escapes and shortens the texts, so that a page always fits into a record.
func (e Event) bounded() Event {
	cut := func(text string, limit int) string {
		text = plain.Name(text)
		if len(text) > limit {
			return strings.ToValidUTF8(text[:limit], "") + "…"
		}
		return text
	}
	e.Who, e.From, e.Action, e.Subject, e.Detail = cut(e.Who, 100), cut(e.From, 100), cut(e.Action, 50), cut(e.Subject, 500), cut(e.Detail, 500)
	e.Problem = problem.Kind(cut(string(e.Problem), 50))
	return e
}

// Filter chooses events. Its zero value chooses all.
type Filter struct {
	// After leaves out the events up to this ID, unless the log ends before it, as after a restore of the metadata.
	After uint64
	// Before, unless it is 0, leaves out the events from this ID on.
	Before uint64
	// Text must occur in an event, in any case and with any name of a command.
	Text string
	// Volume chooses the events of the volume that has this name or had it last, also those under its other names.
	Volume string
	// Limit keeps only the newest events.
	Limit int
}

func (e *Event) contains(text string) bool {
	if text == "" {
		return true
	}
	text, line := strings.ToLower(text), strings.ToLower(strings.Join([]string{e.Who, e.From, e.Action, e.Subject, e.Detail, e.Certificate}, " "))
	return strings.Contains(line, text) || strings.Contains(withFirstNames(line), withFirstNames(text))
}

// withFirstNames gives each command in a text the first of its names, so that "delete" and "rm" compare equal. The
// result has a space before and after each word, so it is found in another only as whole words.
func withFirstNames(text string) string {
	words := strings.Fields(text)
	for i, word := range words {
		words[i] = plain.Synonyms(word)[0]
	}
	return " " + strings.Join(words, " ") + " "
}
