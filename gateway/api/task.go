package api

import (
	"encoding/json"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// Task is long work of a gateway.
type Task struct {
	ID      string `json:"id"`
	Kind    string `json:"kind"`
	Subject string `json:"subject"`
	// State is waiting, running, done, failed or cancelled.
	State string `json:"state"`
	// Stopping says that it was cancelled or has failed, and is still undoing its work.
	Stopping      bool   `json:"stopping,omitempty"`
	Owner         string `json:"owner"`
	PositionBytes int64  `json:"position_bytes"`
	TotalBytes    int64  `json:"total_bytes"`
	// Error is why it has failed, and what holds it up or has kept it from undoing its work.
	Error string `json:"error"`
	// Result is what the command that started it shows in the end.
	Result    json.RawMessage `json:"result,omitempty"`
	CreatedAt string          `json:"created_at"`
	EndedAt   string          `json:"ended_at"`
}

// TaskOf describes a task.
func TaskOf(t *controlpb.Task) Task {
	reasons := slices.DeleteFunc([]string{t.GetError(), t.GetTrouble()}, func(s string) bool { return s == "" })
	return Task{
		ID: t.GetId(), Kind: t.GetKind(), Subject: t.GetSubject(), State: t.GetState(), Stopping: t.GetStopping(), Owner: t.GetOwner(),
		PositionBytes: t.GetPositionBytes(), TotalBytes: t.GetTotalBytes(), Error: strings.Join(reasons, "; "),
		Result: t.GetResultJson(), CreatedAt: timeOf(t.GetCreatedAt()), EndedAt: timeOf(t.GetEndedAt()),
	}
}

// TasksOf describes tasks.
func TasksOf(list *controlpb.TaskList) []Task { return each(list.GetTasks(), TaskOf) }
