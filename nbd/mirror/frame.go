package mirror

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// A frame is a kind (1 byte), an offset (8), a length (4) and a payload of that length, in big-endian order. Only data and
// zeros have an offset. Zeros have no payload, and that of a message is JSON.
type frame struct {
	kind        frameKind
	off, length int64
}

type frameKind byte

const (
	kindPing frameKind = iota
	kindMessage
	kindData
	kindZeros
)

const (
	headerBytes = 13
	// protocol is the version of the frames and the messages.
	protocol = 1
	// maxData bounds a frame of data, and maxMessage has room for all snapshots of a mirror.
	maxData    = 1 << 20
	maxMessage = 2 << 20
)

var errMalformed = fmt.Errorf("%w: the stream of the mirror is malformed", backend.ErrInvalid)

func (f frame) encode() (b [headerBytes]byte) {
	b[0] = byte(f.kind)
	binary.BigEndian.PutUint64(b[1:], uint64(f.off))
	binary.BigEndian.PutUint32(b[9:], uint32(f.length))
	return b
}

func decodeFrame(b [headerBytes]byte) (frame, error) {
	f := frame{frameKind(b[0]), int64(binary.BigEndian.Uint64(b[1:])), int64(binary.BigEndian.Uint32(b[9:]))}
	limits := [...]int64{kindPing: 0, kindMessage: maxMessage, kindData: maxData, kindZeros: math.MaxUint32}
	if int(f.kind) >= len(limits) || f.length > limits[f.kind] || f.off < 0 || f.off > backend.MaxVolumeSize {
		return f, fmt.Errorf("%w: a frame of kind %d has %d bytes at %d", errMalformed, f.kind, f.length, f.off)
	}
	return f, nil
}

// step says what a request asks for. A connection begins with one of the first six.
type step string

const (
	// stepCheck changes nothing, and stepCreate only makes the volumes.
	stepCheck  step = "check"
	stepCreate step = "create"
	stepOffer  step = "offer"
	// stepRelease says that the site has become a secondary after the round that it names.
	stepRelease step = "release"
	// stepDiscard frees what an unfinished round has taken, because it will not go on.
	stepDiscard step = "discard"
	// stepJoin adds a connection for data to a round.
	stepJoin  step = "join"
	stepBegin step = "begin"
	// stepDrain is answered when all data of its connection is written.
	stepDrain      step = "drain"
	stepCheckpoint step = "checkpoint"
	stepSeal       step = "seal"
	stepPublish    step = "publish"
)

// request is a message of the primary. Each gets one answer.
type request struct {
	Step  step  `json:"step"`
	Hello hello `json:"hello,omitzero"`
	// Member, Size and Partial describe the snapshot that begins. Partial.Next is the offset of a checkpoint.
	Member  int             `json:"member,omitempty"`
	Size    int64           `json:"size,omitempty"`
	Partial pairing.Partial `json:"partial,omitzero"`
	// Room, unless it is 0, is the space that the rest of the round needs.
	Room int64 `json:"room,omitempty"`
	// Age is the time since the AsOf of the round that is published, so that the clocks of the sites need not agree.
	Age time.Duration `json:"age,omitempty"`
}

// hello is in the first request of a connection.
type hello struct {
	Protocol int           `json:"protocol"`
	Store    string        `json:"store"`
	Mirror   string        `json:"mirror"`
	Every    time.Duration `json:"every"`
	Round    pairing.Round `json:"round,omitzero"`
	// Snapshots has those of each member, oldest first.
	Snapshots [][]pairing.Snapshot `json:"snapshots,omitempty"`
	// Volumes may be created, and need Room bytes.
	Volumes []volumeSpec `json:"volumes,omitempty"`
	Room    int64        `json:"room,omitempty"`
	Pool    string       `json:"pool,omitempty"`
	// Worker is that of the secondary, for stepJoin.
	Worker string `json:"worker,omitempty"`
	// Role is that of the site that checks its address, and is empty for an address that is not stored yet.
	Role pairing.State `json:"role,omitempty"`
	// Expires is the end of the site's certificate, in Unix seconds.
	Expires int64 `json:"expires,omitempty"`
	// Error says why the round is discarded.
	Error string `json:"error,omitempty"`
}

type volumeSpec struct {
	Name     string           `json:"name"`
	Size     int64            `json:"size"`
	Geometry backend.Geometry `json:"geometry"`
}

// answer is a message of the secondary. One with an error may come at any time, and is the last.
type answer struct {
	Status  pb.Status `json:"status,omitempty"`
	Error   string    `json:"error,omitempty"`
	Refused bool      `json:"refused,omitempty"`
	// Worker and Snapshots answer an offer, and Next says where a snapshot goes on.
	Worker    string               `json:"worker,omitempty"`
	Snapshots [][]pairing.Snapshot `json:"snapshots,omitempty"`
	Next      int64                `json:"next,omitempty"`
	// Empty says that the secondary has no complete round, as when it replaces one that was lost.
	Empty bool `json:"empty,omitempty"`
	// CannotSend is in the last answer of a connection. It says why the answering site does not get through to the other one.
	CannotSend string `json:"cannot_send,omitempty"`
}

// refusal is an error that lasts until somebody runs a command.
type refusal struct{ error }

func (r refusal) Unwrap() error { return r.error }

func refuse(class error, format string, args ...any) error {
	return refusal{fmt.Errorf("%w: %s", class, fmt.Sprintf(format, args...))}
}

func isRefusal(err error) bool { return errors.As(err, new(refusal)) }

// textOf makes an error fit for a record and a terminal.
func textOf(err error) string { return plain.Name(fmt.Sprintf("%.1000v", err)) }

func (a answer) cannotSend() string { return textOf(errors.New(a.CannotSend)) }

// answers begins an error of the other site.
const answers = "the other site answers: "

func (a answer) err() error {
	err := a.Status.Err(answers + textOf(errors.New(a.Error)))
	if err != nil && a.Refused {
		return refusal{err}
	}
	return err
}
