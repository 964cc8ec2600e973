// Package curvesnap is a client of the snapshotclone server of CurveBS. That server copies snapshots to S3 and makes
// volumes from them, as tasks of its own. Each call is an HTTP GET with a JSON answer, and has no authentication.
package curvesnap

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/opencurve/curve-nbd/backend"
)

// Path is where the server takes calls.
const Path = "/SnapshotCloneService"

// Action names a call.
type Action string

// The calls.
const (
	CreateSnapshot Action = "CreateSnapshot"
	DeleteSnapshot Action = "DeleteSnapshot"
	ListSnapshots  Action = "GetFileSnapshotList"
	Clone          Action = "Clone"
	// Recover makes a clone, and renames it over an existing volume, which goes to the recycle bin.
	Recover    Action = "Recover"
	Flatten    Action = "Flatten"
	ListClones Action = "GetCloneTaskList"
	// CleanClone forgets a clone task that has ended, and removes the unfinished volume of one that has failed.
	CleanClone Action = "CleanCloneTask"
)

// Query has the arguments of a call, by name.
type Query map[string]string

// Answer has the fields of all answers.
type Answer struct {
	Code       *Code  `json:",string"`
	UUID       string `json:",omitempty"`
	TotalCount int
	Snapshots  []Snapshot
	TaskInfos  []CloneTask
}

// Snapshot is a snapshot, in any state. The server knows its volume only by the path File.
type Snapshot struct {
	UUID, User, File, Name string
	// SeqNum is the sequence number that the volume had before the snapshot raised it.
	SeqNum uint64
	// Time is in microseconds, FileLength in bytes and Progress in percent.
	Time, FileLength, Progress int64
	Status                     SnapshotStatus
}

// IsUnfinished says whether the server is making, cancelling or deleting the snapshot.
func (s Snapshot) IsUnfinished() bool { return s.Status != SnapshotDone && s.Status != SnapshotFailed }

// SnapshotStatus is the state of a snapshot. Values without a name here mean that it is being deleted.
type SnapshotStatus int

// The states of a snapshot.
const (
	SnapshotDone    SnapshotStatus = 0
	SnapshotPending SnapshotStatus = 1
	SnapshotFailed  SnapshotStatus = 5
)

// CloneTask is the server's record of a clone or a rollback. File is the path of the new volume, and Time is when
// the MDS created it, in microseconds. Src is the UUID of a snapshot, or the path of a volume.
type CloneTask struct {
	UUID, User, File, Src string
	Time, Progress        int64
	TaskStatus            CloneStatus
}

// CloneStatus is the state of a clone task.
type CloneStatus int

// The states of a clone task that a client tells apart.
const (
	CloneDone    CloneStatus = 0
	CloneCopying CloneStatus = 1
	CloneFailed  CloneStatus = 5
	// CloneRetrying: a step has failed, and the server repeats it.
	CloneRetrying CloneStatus = 6
	// CloneLazy: the volume can be used, and reads from its source until it is flattened.
	CloneLazy CloneStatus = 7
)

// Code is the outcome of a call. A code other than OK is an error of the class that package backend has for it.
type Code int

// The codes.
const (
	OK          Code = 0
	Internal    Code = -1
	Stopping    Code = -4
	BadRequest  Code = -5
	OtherUser   Code = -7
	NotFound    Code = -8
	WrongState  Code = -9
	Unfinished  Code = -12
	Finished    Code = -14
	BadSnapshot Code = -15
	HasClones   Code = -16
	TooMany     Code = -18
	Exists      Code = -19
	QueueFull   Code = -20
)

var meanings = map[Code]struct {
	class error
	text  string
}{
	Stopping:    {backend.ErrUnreachable, "is stopping: start it again"},
	BadRequest:  {backend.ErrNotSupported, "does not understand the call: it needs release 1.2 or later"},
	OtherUser:   {backend.ErrDenied, "says that another user owns it: use a gateway of that user"},
	NotFound:    {backend.ErrNotFound, "does not know it"},
	WrongState:  {backend.ErrBusy, "refuses a volume that is a lazy clone or has one: run `volume flatten` on the clone first"},
	Unfinished:  {backend.ErrBusy, "still makes the snapshot: wait for that"},
	Finished:    {backend.ErrBusy, "has finished the snapshot meanwhile: remove it"},
	BadSnapshot: {backend.ErrBusy, "is making or deleting the snapshot: take another one"},
	HasClones: {backend.ErrBusy, "has a lazy clone that reads from it: run `volume flatten` on the clone. " +
		"A clone that was removed counts until the server's next scan, which is hourly by default"},
	TooMany: {backend.ErrBusy, "allows no more snapshots of the volume: remove some, or raise its server.maxSnapshotLimit. " +
		"A clone of a volume needs one too, and so does a rollback without --discard"},
	Exists:    {backend.ErrExists, "has another volume or task with that name: choose another name, or wait for the task"},
	QueueFull: {backend.ErrBusy, "has too many tasks: try again later"},
}

func (c Code) Error() string {
	failed := fmt.Sprintf("has failed with code %d: check that it reaches S3, etcd and the MDS, and see its log", int(c))
	return fmt.Sprintf("%v: Curve's snapshot server %s", c.Unwrap(), cmp.Or(meanings[c].text, failed))
}

func (c Code) Unwrap() error { return cmp.Or(meanings[c].class, backend.ErrIO) }

// maxEntries is how many entries a list is asked for. An answer with all of them is below maxAnswerBytes.
const maxEntries = 100_000

const maxAnswerBytes = 64 << 20

var errNoAnswer = errors.New("its answer is not that of a snapshot server")

// decode reads an answer. It returns a code other than OK as the error.
func decode(r io.Reader) (a Answer, err error) {
	switch err := json.NewDecoder(io.LimitReader(r, maxAnswerBytes)).Decode(&a); {
	case err != nil, a.Code == nil:
		return Answer{}, errNoAnswer
	case *a.Code != OK:
		return Answer{}, *a.Code
	case a.TotalCount > maxEntries:
		return Answer{}, fmt.Errorf("%w: Curve's snapshot server lists more than %d entries: name a volume", backend.ErrInvalid, maxEntries)
	}
	return a, nil
}
