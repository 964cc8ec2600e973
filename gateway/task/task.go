package task

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	keyPrefix = backend.TaskRecords
	format    = 1
	// maxErrorText bounds an error in a record.
	maxErrorText = 4096
)

// State says how far a task is. It goes between Waiting and Running, and ends in one of the others.
type State string

// The states.
const (
	Waiting   State = "waiting"
	Running   State = "running"
	Done      State = "done"
	Failed    State = "failed"
	Cancelled State = "cancelled"
)

// Ended says whether the state is final.
func (s State) Ended() bool { return s != Waiting && s != Running }

// Kind is a kind of work.
type Kind struct {
	// Run does the work; result is kept as JSON. It is called again, after a pause, if it returns
	// backend.ErrUnreachable or an error of Again. Other errors end the task.
	Run func(ctx context.Context, run *Run) (result any, err error)
	// Undo removes what a failed or cancelled task has made. It may be nil.
	Undo func(ctx context.Context, run *Run) error
	// Urgent work does not wait for other tasks, because a volume waits for it.
	Urgent bool
	// Portable lets a gateway on another machine run a task with Spec.Local, once HandOver has named that gateway.
	Portable bool
	// Queue, if set, names what the task with these Spec.Args depends on. Tasks wait only for others of their queue.
	Queue func(args json.RawMessage) string
	// MixedQueue says that the tasks of a queue depend on different things. So one that is idle or stalled lets the
	// next one of its queue begin.
	MixedQueue bool
	// MaxPause bounds the growing pause before Run is called again. The default is three times OwnerTimeout.
	MaxPause time.Duration
}

// Spec describes a new task.
type Spec struct {
	// ID may be set if several gateways might start the same task, so that only one succeeds. "" chooses a random ID.
	ID   string
	Kind string
	// Subject tells people what it works on.
	Subject string
	// Volume lets programs find it: the snapshot or volume that a backup reads, or that a lazy restore fills.
	Volume string
	// Resource names what it works on. Start refuses a task while another one has the same. That is no
	// lock: two calls at the same moment may both succeed.
	Resource string
	// Needs names what must not be removed until it ends: CheckFree finds it. Other tasks may need it too.
	Needs string
	// Args is kept as JSON until the task ends, and is never shown. It may hold secrets.
	Args any
	// Local work needs the files of this machine. Other gateways do not take it over.
	Local bool
}

// Task is the public part of a task's record, without its arguments and checkpoint.
type Task struct {
	ID       string `json:"id"`
	Kind     string `json:"kind"`
	Subject  string `json:"subject"`
	Volume   string `json:"volume,omitempty"`
	Resource string `json:"resource,omitempty"`
	Needs    string `json:"needs,omitempty"`
	State    State  `json:"state"`
	// Tenant has started it through the API, and may see it. It is "" for other tasks.
	Tenant string `json:"tenant,omitempty"`
	// Owner is the gateway that has it, or had it last.
	Owner string `json:"owner,omitempty"`
	// Position and Total are bytes. Total is 0 while it is unknown.
	Position int64 `json:"position,omitempty"`
	Total    int64 `json:"total,omitempty"`
	// Trouble is why it is being tried again, or the warning of a task that has ended, such as that its Undo has failed.
	Trouble string `json:"trouble,omitempty"`
	// Error is why it fails, and Cause the class of that: see ErrorOf.
	Error string `json:"error,omitempty"`
	Cause string `json:"cause,omitempty"`
	// Cancel means that somebody has asked to cancel it.
	Cancel  bool            `json:"cancel,omitempty"`
	Result  json.RawMessage `json:"result,omitempty"`
	Created time.Time       `json:"created"`
	Ended   time.Time       `json:"ended,omitzero"`
}

// Stopping reports whether the task was cancelled or has failed, and only its Undo is left to do.
func (t Task) Stopping() bool { return !t.State.Ended() && (t.Cancel || t.Error != "") }

// record is a task as it is stored.
type record struct {
	Format int `json:"format"`
	Task
	// Host is the only machine or group of gateways that may run it, "" for any.
	Host string `json:"host,omitempty"`
	// Claim is new each time that a gateway takes the task.
	Claim      string          `json:"claim,omitempty"`
	Args       json.RawMessage `json:"args,omitempty"`
	Checkpoint json.RawMessage `json:"checkpoint,omitempty"`
	version    uint64
	queue      string
	// seen is when this gateway has read this version, by the monotonic clock.
	seen time.Time
}

func decode(stored backend.Record) (*record, error) {
	r := &record{version: stored.Version}
	if len(stored.Data) > backend.MaxRecordData || json.Unmarshal(stored.Data, r) != nil || r.Format != format || keyPrefix+r.ID != stored.Key {
		return nil, fmt.Errorf("%w: record %s is damaged, or of a newer version", backend.ErrNotSupported, stored.Key)
	}
	return r, nil
}

// causes are the errors that keep their meaning in a record.
var causes = []struct {
	name string
	err  error
}{
	{"invalid", backend.ErrInvalid}, {"not-found", backend.ErrNotFound}, {"exists", backend.ErrExists}, {"busy", backend.ErrBusy},
	{"no-space", backend.ErrNoSpace}, {"checksum", backend.ErrChecksum}, {"denied", backend.ErrDenied},
}

func causeOf(err error) string {
	for _, c := range causes {
		if errors.Is(err, c.err) {
			return c.name
		}
	}
	return ""
}

func textOf(err error) string { return fmt.Sprintf("%.*s", maxErrorText, string([]rune(err.Error()))) }

// ErrorOf makes an error of a task's Error and Cause. errors.Is finds the sentinel of package backend.
func ErrorOf(text, cause string) error {
	e := &failure{text: text}
	for _, c := range causes {
		if c.name == cause {
			e.cause = c.err
		}
	}
	return e
}

type failure struct {
	text  string
	cause error
}

func (e *failure) Error() string { return e.text }
func (e *failure) Unwrap() error { return e.cause }

// Again marks an error as temporary, so that the task is retried.
func Again(err error) error { return &failure{text: err.Error(), cause: backend.ErrUnreachable} }
